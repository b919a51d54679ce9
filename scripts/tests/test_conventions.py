from kvtools.ci.conventions import retired_words, violations


def test_retired_words_are_found_in_identifiers_but_not_within_other_words():
    assert retired_words("let is_awake = HandOver::PATIENCE; // under way") == ["awake", "hand over", "patience", "under way"]
    assert retired_words("their foreign amendment") == []


def test_long_and_unfinished_files_are_reported():
    assert not list(violations("a.rs", "a();\n\n  // Why.\n" * 600))
    assert len(list(violations("a.js", "a();\n" * 601))) == 1
    assert list(violations("a.rs", "\ntodo!()")) == ["a.rs:2: `todo!(` marks unfinished work"]
