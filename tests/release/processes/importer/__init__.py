"""An app that does on import what ordinary projects do."""
