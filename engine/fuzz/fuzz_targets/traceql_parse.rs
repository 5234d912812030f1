//! Parsing a random text never panics. If the text is a query, the printed query can be parsed
//! again and is printed in the same way.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|query: &str| {
    if let Ok(parsed) = skein_traceql::parse(query) {
        let printed = parsed.to_string();
        let again = skein_traceql::parse(&printed).expect("a printed query parses");
        assert_eq!(again.to_string(), printed);
    }
    let _ = skein_traceql::tag_filter(query);
    let _ = skein_traceql::parse_identifier(query);
});
