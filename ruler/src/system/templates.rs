//! Generates templates with all that Prometheus 2.42 has, except queries. Most are well typed.

use skein_testkit::random::Random;

pub(super) const HOSTS: &[&str] =
    &["db.eu.example:5432", "10.0.0.1:80", "[::1]:9100", "web-1", "a.b.c", "::1", "a:b:c"];
pub(super) const TEXTS: &[&str] =
    &["GET /a?b=c&d", "größe_x y-z's", "say \"<hi>\"", "two\nlines\t", "C:\\x 100%", "日本語 ok"];

const LABELS: &[&str] =
    &["$labels.host", ".Labels.text", "$.Labels.text", "$labels.none", "$labels.size"];
const CONSTANTS: &[&str] = &[
    r#""a b""#,
    r#""\u00e9\x41\101\n\"""#,
    r"`\d}}`",
    r#""""#,
    "$externalLabels.site",
    "$externalURL",
    r#"(index $labels "host")"#,
];
const PATTERNS: &[&str] = &[
    r"`(.*):\d+`",
    r"`^(\w+)\.`",
    "`[aeiou]`",
    "`x*`",
    "`.`",
    r"`(?i)(?P<n>g)(e)?`",
    r"`\s+|\b`",
    "`(`",
];
const LAYOUTS: &[&str] = &[
    "2006-01-02T15:04:05Z07:00",
    "Mon Jan _2 3:04PM MST 06",
    "Monday, January 2 002 __2 pm -0700",
    "05.000 5,999 Month Janet 1/2 4",
    "_2006 03 -07:00 Z0700",
];

pub(super) fn number(random: &mut Random) -> f64 {
    let size = match random.below(4) {
        0 => random
            .pick(&[0.0, 0.5, 1.0, 2.5, 60.0, 999.95, 1000.0, 1024.0, 1e6, 1e21, 86_400.0, 1e-5]),
        1 => random.below(100_000) as f64,
        _ => random.below(1_000_000) as f64 * 10f64.powi(random.below(20) as i32 - 13),
    };
    if size > 0.0 && random.one_in(5) { -size } else { size }
}

fn float(random: &mut Random) -> String {
    match random.below(5) {
        0 => format!("{:e}", number(random)),
        1 => format!("(parseDuration {})", random.pick(&[r#""1h30m""#, r#""2d""#, r#""250ms""#])),
        _ => "$value".to_owned(),
    }
}

fn integer(random: &mut Random) -> String {
    match random.below(4) {
        0 => format!("(len {})", text(random, 0)),
        _ => random
            .pick(&["0", "7", "-42", "0x1F", "0o17", "017", "1_000", "'a'", "(len $labels)"])
            .to_owned(),
    }
}

fn condition(random: &mut Random, depth: u32) -> String {
    let operator = random.pick(&["eq", "ne", "lt", "le", "gt", "ge"]);
    let inner = depth.saturating_sub(1);
    match random.below(if depth == 0 { 3 } else { 7 }) {
        0 => format!("({operator} {} {})", float(random), float(random)),
        1 => format!("({operator} {} {})", integer(random), integer(random)),
        2 => format!("({operator} {} {})", text(random, inner), text(random, inner)),
        3 => format!("(not {})", any(random, inner)),
        4 => format!("(match {} {})", random.pick(PATTERNS), text(random, inner)),
        5 => format!("(eq {} {} {})", text(random, 0), text(random, 0), any(random, 0)),
        _ => format!(
            "({} {} {})",
            random.pick(&["and", "or"]),
            any(random, inner),
            any(random, inner)
        ),
    }
}

fn printf(random: &mut Random, depth: u32) -> String {
    let (mut format, mut values) = (String::new(), String::new());
    for _ in 0..=random.below(2) {
        let (verbs, value): (&[&str], String) = match random.below(8) {
            0..=2 => (&["f", "f", "e", "g", "v", "G", "E", "d", "s"], float(random)),
            3 | 4 => (&["d", "v", "x", "X", "o", "b", "f"], integer(random)),
            5 | 6 => (&["s", "v", "q", "x", "f"], text(random, depth)),
            _ => (&["v", "s", "t"], random.pick(&["$labels", "true"]).to_owned()),
        };
        let flag = random.pick(&["", "", "", "-", "+", "0", " ", "+0"]);
        let (width, precision) = (
            random.pick(&["", "", "3", "12"]),
            random.pick(&["", "", ".", ".0", ".2", ".4", ".17"]),
        );
        format += &format!("%{flag}{width}{precision}{} ", random.pick(verbs));
        values += &format!(" {value}");
    }
    format += random.pick(&["", "", "", "%%", "%", "%s", "%[1]v", "%[9]d"]);
    values += random.pick(&["", "", "", "", " 1.5 `x`"]);
    format!("(printf `{format}`{values})")
}

fn text(random: &mut Random, depth: u32) -> String {
    let inner = depth.saturating_sub(1);
    match random.below(if depth == 0 { 2 } else { 12 }) {
        0 => random.pick(LABELS).to_owned(),
        1 => random.pick(CONSTANTS).to_owned(),
        2 | 3 => {
            let function = random.pick(&[
                "humanize",
                "humanize1024",
                "humanizeDuration",
                "humanizePercentage",
            ]);
            let special = ["$labels.size", "$labels.host", r#""NaN""#, r#""-Inf""#, "12345"];
            let value =
                if random.one_in(4) { random.pick(&special).to_owned() } else { float(random) };
            // Beyond 64 bits of seconds, Go's result depends on the processor.
            let value = if function == "humanizeDuration" { bounded(&value) } else { value };
            format!("({value} | {function})")
        }
        4 | 5 => {
            let functions = [
                "title",
                "toUpper",
                "toLower",
                "stripPort",
                "stripDomain",
                "graphLink",
                "tableLink",
                "html",
                "js",
                "urlquery",
            ];
            format!("({} {})", random.pick(&functions), text(random, inner))
        }
        6 | 7 => printf(random, inner),
        8 => {
            let replacement = random.pick(&["`$1`", "`<${1}x$$>`", "`$n$2`", "``", "`$1x`"]);
            format!(
                "({} | reReplaceAll {} {replacement})",
                text(random, inner),
                random.pick(PATTERNS)
            )
        }
        9 => format!(
            "({} {} {})",
            random.pick(&["print", "println"]),
            any(random, inner),
            any(random, inner)
        ),
        10 => format!("(slice $labels.host {})", random.pick(&["", "1", "0 3", "2 99"])),
        _ => {
            let seconds =
                format!("{}.{}", random.below(4_000_000_000), random.pick(&["0", "5", "125"]));
            match random.below(3) {
                0 => format!("(humanizeTimestamp {seconds})"),
                1 => format!("((toTime {seconds}).Format `{}`)", random.pick(LAYOUTS)),
                _ => {
                    let method = [
                        "Unix",
                        "Weekday",
                        "Month",
                        "YearDay",
                        "UTC.Hour",
                        "Add 1500000",
                        "Truncate 3600000000000",
                    ];
                    format!("(print ((toTime {seconds}).{}))", random.pick(&method))
                }
            }
        }
    }
}

/// Returns `value`, or 59.5 if it may be huge.
fn bounded(value: &str) -> String {
    let is_huge = "(or (gt $value 1e18) (lt $value -1e18))";
    match value {
        "$value" => format!("(or (and {is_huge} 59.5) $value)"),
        "$labels.size" => "59.5".to_owned(),
        _ => value.replace("e21", "e9"),
    }
}

fn any(random: &mut Random, depth: u32) -> String {
    match random.below(8) {
        0 => float(random),
        1 => integer(random),
        2 if depth > 0 => condition(random, depth - 1),
        3 => random
            .pick(&["$labels", "$externalLabels", "(args 1 `b`)", "(args $value).arg0"])
            .to_owned(),
        _ => text(random, depth),
    }
}

fn action(random: &mut Random, inside: &str) -> String {
    let (open, close) =
        (random.pick(&["{{ ", "{{", "{{- "]), random.pick(&[" }}", "}}", " -}}", "\n}}"]));
    format!("{open}{inside}{close}{}", random.pick(&["", "", " ", " a \n", "} "]))
}

fn nodes(random: &mut Random, depth: u32) -> String {
    let mut words: Vec<String> = match random.below(if depth == 0 { 1 } else { 10 }) {
        0..=3 => vec![any(random, 2)],
        4 => vec![
            format!("if {}", condition(random, 2)),
            "*".into(),
            format!("else if {}", any(random, 1)),
            "*".into(),
            "else".into(),
            "*".into(),
            "end".into(),
        ],
        5 => vec![
            format!("with {}", any(random, 1)),
            ".".into(),
            "else".into(),
            "*".into(),
            "end".into(),
        ],
        6 => {
            let jump = random.pick(&["break", "continue"]).to_owned();
            let head = "range $name, $text := $labels".to_owned();
            vec![
                head,
                "if eq $name `id`".into(),
                jump,
                "end".into(),
                "$name".into(),
                ". | toUpper".into(),
                "end".into(),
            ]
        }
        7 => {
            let (first, second) = (any(random, 1), any(random, 1));
            vec![
                format!("$x := {first}"),
                "if $x".into(),
                format!("$x = {second}"),
                "$x := 1".into(),
                "end".into(),
                "$x".into(),
            ]
        }
        8 => vec![
            format!("block \"b{}\" args {} 2", random.bits(), any(random, 1)),
            ".arg0".into(),
            "$.arg1".into(),
            "end".into(),
        ],
        _ => {
            return random
                .pick(&["{{/* }} */}} ", " {{- /* a */ -}} ", "{{ .Nothing }}", "{{ . }}"])
                .to_owned();
        }
    };
    // `*` stands for further nodes.
    for word in &mut words {
        *word = if word == "*" { nodes(random, depth - 1) } else { action(random, word) };
    }
    words.concat()
}

pub(super) fn template(random: &mut Random) -> String {
    nodes(random, 2)
}

/// Returns a template in which one character is missing or added.
pub(super) fn mistyped(random: &mut Random) -> String {
    let mut chars: Vec<char> = nodes(random, 1).chars().collect();
    let at = random.index(chars.len());
    if random.one_in(2) {
        chars.remove(at);
    } else {
        chars
            .insert(at, random.pick(&['{', '}', '(', ')', '|', '.', '$', '"', '-', ' ', '=', ',']));
    }
    chars.into_iter().collect()
}
