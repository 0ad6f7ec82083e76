//! Limits on clients' regular expressions.

use spine_core::{
    limits,
    regex_bounds::{RegexError, check_for_proxy, compile, compile_stored},
};

#[test]
fn ordinary_expressions_are_accepted() {
    for (pattern, text) in [
        (r"^x-(\w{1,20})$", "x-größe"),
        (r"^(\w+)-(\w+)-(\w+)-(\w+)-(\w+)-(\w+)$", "a-b-c-d-e-f"),
        (r"(?i)^[\w-]+\.[^.]+\.[a-z0-9]{1,63}\PL\d$", "A-b.c.D-1"),
        (r"(?i:a)[\s\S][\s\S](?i)b(?-i)[\s\S][\s\S]", "A..B.."),
        ("", ""),
    ] {
        assert!(compile(pattern).unwrap().is_match(text), "{pattern}");
    }
}

#[test]
fn long_repetitions_have_the_ascii_classes_of_consul() {
    for (pattern, matching, other) in [
        (r"^\w{1,63}$", "web_1", "größe"),
        (r"^[\w.-]{1,64}$", "web-1.eu", "web/1"),
        (r"(?i)^x[^\W\d]{1,253}$", "Xa_B", "x1"),
        (r"(?x) ^ \w{1,63} \s \S \D \W \\w $", r"a é٣é\w", "a\u{a0}é٣é\\w"),
        (r"\b\w{2,63}\B", "éabc", "éabé"),
    ] {
        for regex in [compile(pattern).unwrap(), compile_stored(pattern).unwrap()] {
            assert!(regex.is_match(matching) && !regex.is_match(other), "{pattern}");
        }
    }
}

#[test]
fn folding_is_limited_however_the_class_is_written() {
    let times = limits::REGEX_FOLDED_MAX / 1_000_000 + 1;
    for class in [
        r"\p{Any}",
        r"\P{Any}",
        r"[\s\S]",
        r"[^\D]",
        r"[\x00-\x{10FFFF}]",
        r"[a[^b]]",
        r"[a[:^digit:]]",
        r"[a\p{sc!=Greek}]",
        r"[\S&&a]",
    ] {
        let classes = class.repeat(times);
        assert!(compile(&classes).is_ok(), "{class}");
        for pattern in [format!("(?i){classes}"), format!("(?i:a|({classes})+)"), format!("a(?i)b|{classes}")]
        {
            assert_eq!(compile(&pattern).err(), Some(RegexError::TooMuchFolding), "{pattern}");
        }
    }
}

#[test]
fn an_expression_for_a_proxy_has_no_unicode_classes() {
    assert_eq!(check_for_proxy(r"(?i)/[\s\S]+/[\s\S]+/\w{1,63}"), Ok(()));
    for pattern in [r"\pL", r"(?iu)\p{Any}", r"(?u:\w)", "x{5000}"] {
        assert!(check_for_proxy(pattern).is_err(), "{pattern}");
    }
}

#[test]
fn length_classes_and_size_are_limited() {
    let refusal = |pattern: String| compile(&pattern).err();
    assert_eq!(refusal("x".repeat(limits::REGEX_BYTES_MAX)), None);
    assert_eq!(refusal("x".repeat(limits::REGEX_BYTES_MAX + 1)), Some(RegexError::TooLong));
    assert_eq!(refusal(r"\s".repeat(limits::REGEX_CLASSES_MAX)), None);
    assert_eq!(
        refusal(format!("[{}]", r"\s".repeat(limits::REGEX_CLASSES_MAX + 1))),
        Some(RegexError::TooManyClasses)
    );
    assert_eq!(
        refusal(format!(r"\pL{{{}}}", limits::REGEX_COMPILED_BYTES_MAX / 20_000)),
        Some(RegexError::TooLarge)
    );
    assert_eq!(refusal("(?:x{100}){1,100}".into()), Some(RegexError::TooLong));
    assert_eq!(refusal("(x)".repeat(limits::REGEX_GROUPS_MAX)), None);
    assert_eq!(refusal("(x)".repeat(limits::REGEX_GROUPS_MAX + 1)), Some(RegexError::TooManyGroups));
    for wrong in ["(", r"\p{Nothing}", "[b-a]"] {
        assert!(matches!(refusal(wrong.into()), Some(RegexError::Syntax(_))));
    }
}
