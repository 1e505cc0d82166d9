"""Typed values: dataclasses, enums, msgspec structs and Pydantic models.

``dump`` turns each of them into a ``StoredObject``, which the codec can write, and ``load`` turns
it back. Each object names its own class, so subclasses and unions keep their types.

An object's state is restored without running its validators again, as ``copy`` does. Validating it
twice would change values such as a hashed password, reject a date that is no longer in the future,
and reject the responses of API clients, which are built without validation. Instead, each field is
stored with a checksum of its annotation. If a deploy has changed that annotation, ``fitting``
checks the value against it. The input of upcasts and operators goes through ``conversion``.

*Plain data* is any other value, such as a dict. A *note* is a remark about a conversion for the
person who caused it, and does not stop the conversion.
"""
