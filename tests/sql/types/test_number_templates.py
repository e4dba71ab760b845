"""The cost of the templates of `to_char` and `to_number`."""

from txndb.sql.types.numeric import templates


def test_run_of_literal_characters_is_parsed_as_one_piece():
    literal = "1" * 30_000 + "!"
    template = f"{literal}99th"
    assert [kind for kind, _ in templates._parse(template).pieces] == ["text", "digit", "digit", "th"]
    assert templates.number_to_char(42, template) == f"{literal} 42nd"
    assert templates.to_number(f"{literal}42", template) == 42
