import pytest

from backwave_django import api_suggestions
from backwave_django.api_suggestions import find_meant_parameters, spell_key_source
from backwave_django.core.errors import UnknownJobType


@api_suggestions.suggest_on_attribute_error({"delay defer": "use enqueue()"})
class Thing:
    @property
    def broken(self):
        raise AttributeError("its own error")


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("defer", "'Thing' object has no attribute 'defer': use enqueue()"),
        ("def", "'Thing' object has no attribute 'def'"),
        ("broken", "its own error"),
    ],
)
def test_missing_attribute_stays_an_attribute_error(name, text):
    with pytest.raises(AttributeError) as caught:
        getattr(Thing(), name)
    assert str(caught.value) == text


@pytest.mark.parametrize(
    ("name", "hint"),
    [("run_after", "pass due_at="), ("aftr", "did you mean after?"), ("x", "valid options: after")],
)
def test_replacement_comes_before_a_similar_name(name, hint):
    assert hint in api_suggestions.unknown_option_hint(
        name, ["after"], api_suggestions.ENQUEUE_OPTION_SUGGESTIONS
    )


@pytest.mark.parametrize(
    ("message", "lines"),
    [
        ("unrecognized arguments: -Qmail --burst=1 --zzz", ["-Q", "--burst"]),
        ("unrecognized arguments: high low", ["Queues"]),
        ("argument --processes: -c is not valid", []),
    ],
)
def test_each_foreign_flag_gets_a_line(message, lines):
    first, *rest = api_suggestions.append_flag_suggestions(message).splitlines()
    assert (first, [line.partition(":")[0] for line in rest]) == (message, lines)


def test_pump_that_lacks_a_job_type_asks_for_a_restart():
    assert "restart the pump, or use runpumps --reload" in str(UnknownJobType("a", in_pump=True))


@pytest.mark.parametrize(
    ("value", "spelling"),
    [
        ("shop", '"shop"'),
        ("sync:{shop.pk}", '"shop"'),
        (["shop", "day"], 'lambda shop, day: f"{shop}:{day}"'),
        ("%(shop)s/<day>/$shop", 'lambda shop, day: f"{shop}:{day}"'),
    ],
)
def test_parameters_that_a_value_means_are_spelled_out(value, spelling):
    assert spell_key_source(find_meant_parameters(value, ["shop", "day"])) == spelling


@pytest.mark.parametrize("value", [None, 7, "", "shops", "sync:shop", "{other}"])
def test_other_values_mean_no_parameter(value):
    assert find_meant_parameters(value, ["shop", "day"]) == []


@pytest.mark.parametrize(
    ("tag", "value", "meant"),
    [
        ("channel", "email", []),
        ("channel", "{email}", ["email"]),
        ("email", "email", ["email"]),
        ("customer", "user_id", ["user_id"]),
    ],
)
def test_plain_word_in_a_tag_means_a_parameter_only_if_it_looks_like_one(tag, value, meant):
    assert api_suggestions.find_parameters_meant_by_tag(tag, value, ["email", "user_id"]) == meant
