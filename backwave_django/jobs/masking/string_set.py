"""Finds any of many strings in a text, in a time that does not grow with their number.

A regex tries its alternatives one by one, and an Aho-Corasick automaton in Python takes longer to
build than most searches take. So the text is looked up, position by position, in a hash table.
"""

import sys
from bisect import bisect_right
from collections.abc import Collection, Iterator
from itertools import groupby
from operator import itemgetter
from typing import Final

#: Up to this many strings, it is faster to search for each of them.
_MAX_SEPARATE_SEARCHES: Final = 64
_MAX_CHARS_LOOKED_UP_WHOLE: Final = 200


class StringSet:
    """A set of strings, each of at least ``min_chars``. It may grow while other threads search."""

    def __init__(self, *, min_chars: int) -> None:
        self._prefix_chars = min_chars
        self._strings: set[str] = set()
        # The first ``min_chars`` characters of each string. This stays empty while the strings can
        # be looked up whole.
        self._prefixes: set[str] = set()
        self._lengths: set[int] = set()
        #: The sorted strings, by their first character. Only ``find_beginning`` fills this in.
        self._by_initial: dict[str, list[str]] = {}
        self._indexed_count = 0
        #: The lengths of the shortest and of the longest string.
        self.shortest = sys.maxsize
        self.longest = 0

    def __bool__(self) -> bool:
        return bool(self._strings)

    def __contains__(self, string: str) -> bool:
        return string in self._strings

    def update(self, strings: Collection[str]) -> None:
        """Add strings to the set."""
        had_prefixes = bool(self._prefixes)
        self._strings.update(strings)
        self._lengths.update(map(len, strings))
        # Tokens usually have one short length, and can then be looked up whole.
        if len(self._lengths) > 1 or max(self._lengths, default=0) > _MAX_CHARS_LOOKED_UP_WHOLE:
            new = strings if had_prefixes else tuple(self._strings)
            self._prefixes.update([string[: self._prefix_chars] for string in new])
        self.shortest = min(self._lengths, default=sys.maxsize)
        self.longest = max(self._lengths, default=0)

    def find(self, text: str) -> Iterator[tuple[int, int]]:
        """Yield the start and the end of each of the strings in ``text``. They may overlap."""
        if len(self._strings) > _MAX_SEPARATE_SEARCHES:
            return self._find_by_prefix(text)
        return self._find_separately(text)

    def find_beginning(self, text: str) -> int:
        """Return the index from which the end of ``text`` is the start of a longer string.

        For the string ``"secret"`` and the text ``"my sec"``, that is 3. If ``text`` does not break
        off inside a string, the result is its length. This finds a secret whose rest is yet to
        come.
        """
        if not self._lengths:
            return len(text)
        if self._indexed_count != len(self._strings):
            ordered = sorted(self._strings)
            self._by_initial = {key: list(each) for key, each in groupby(ordered, itemgetter(0))}
            self._indexed_count = len(ordered)
        for start in range(max(len(text) - self.longest, 0), len(text)):
            if candidates := self._by_initial.get(text[start]):
                beginning = text[start:]
                # In sorted order, any longer strings with this beginning come right after it.
                index = bisect_right(candidates, beginning)
                if index < len(candidates) and candidates[index].startswith(beginning):
                    return start
        return len(text)

    def _find_separately(self, text: str) -> Iterator[tuple[int, int]]:
        # Iterate over a copy, because another thread may add strings.
        for string in tuple(self._strings):
            end = 0
            while (start := text.find(string, end)) >= 0:
                end = start + len(string)
                yield start, end

    def _find_by_prefix(self, text: str) -> Iterator[tuple[int, int]]:
        """Look up a short slice at each position, and try all lengths only where that matches."""
        shortest = self.shortest
        width = self._prefix_chars
        prefixes = self._prefixes
        if not prefixes:  # All strings have the same length, so each serves as its own prefix.
            width = shortest
            prefixes = self._strings
        for start in range(len(text) - shortest + 1):
            if text[start : start + width] in prefixes:
                for length in tuple(self._lengths):
                    end = start + length
                    if end <= len(text) and text[start:end] in self._strings:
                        yield start, end
