"""The one rule for what is masked wherever a job's values are shown or sent.

- ``names`` decides which names suggest a secret.
- ``text`` and ``urls`` find the values under such names, and credentials, inside a string.
- ``values`` applies both to a job's arguments, output and tags.
- ``quotes`` collects a job's own secrets, which its errors, logs and spans may repeat.
- ``spellings`` finds them there, with the help of ``string_set``.
"""
