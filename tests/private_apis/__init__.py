"""Our uses of the private APIs of other libraries."""
