"""A project with django-tenants. Each tenant has its own groups."""
