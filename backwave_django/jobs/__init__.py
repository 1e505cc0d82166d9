"""The API that declares, enqueues and follows jobs. Start with ``declare.decorators``."""
