from tests.support.mistakes import no_likely_mistakes  # noqa: F401 - a fixture
