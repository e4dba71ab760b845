"""The shortcut of `initcap` for ASCII gives the same result as converting each character."""

from random import Random

from txndb.sql.types.text.lettercase import initcap


def test_initcap_of_ascii_equals_that_of_a_text_with_another_character():
    rng = Random(1)
    for _ in range(1000):
        text = "".join(rng.choices("abAB19 _'-\n", k=rng.randrange(9)))
        assert initcap(text) + " É" == initcap(text + " é")
