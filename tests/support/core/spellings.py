"""Values as people type them."""

from hypothesis import given, seed, settings
from hypothesis import strategies as st

BLANKS = st.sampled_from(["", " ", "\t", "\n", "\r\n", "\xa0", "\ufeff"])
CASES = st.sampled_from([str, str.lower, str.upper, str.title])


def seeded(test):
    """Run a property on the same examples every time."""
    return seed(24)(settings(max_examples=60, database=None)(given(data=st.data())(test)))


def typed(data, text, *, any_case=True):
    """Return a text as somebody might type or paste it."""
    case = data.draw(CASES) if any_case else str
    return f"{data.draw(BLANKS)}{case(text)}{data.draw(BLANKS)}"
