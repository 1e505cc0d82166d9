"""Dataclasses, enums, structs and Pydantic models as the values of jobs."""
