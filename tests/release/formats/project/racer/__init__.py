"""A project whose processes race for unique keys, each with any release of Backwave."""
