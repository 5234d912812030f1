//! Random statements with extreme sizes, against a server with little memory.

use serde_json::json;
use skein_testkit::random::{Random, fuzz_rounds, seed};

use super::{ask, check_peak, listed, nested, small_server};
use crate::support::harness::{PATIENCE, until};

/// The forms of each symbol. `§` and a letter is a symbol. The first two forms soon come to an end.
fn forms(symbol: char) -> &'static [&'static str] {
    match symbol {
        // sizes
        'S' => &[
            "1",
            "3",
            "0",
            "-1",
            "100",
            "9000",
            "60000",
            "999999999",
            "2147483648",
            "10000000000",
            "9223372036854775807",
        ],
        // numbers
        'N' => &[
            "n",
            "§S",
            "n",
            "(§N % 7)",
            "(§N + §N)",
            "octet_length(§T)",
            "coalesce(§N, §N)",
            "cardinality(§L)",
            "CASE WHEN §B THEN §N ELSE §N END",
            "strpos(§T, §T)",
            "round(§N, §S)",
            "regexp_count(id, 'a{§S}', §S)",
        ],
        // texts
        'T' => &[
            "id",
            "t",
            "t",
            "lower(§T)",
            "(§T || §T)",
            "concat(§T, §T)",
            "repeat(§T, §S)",
            "lpad(§T, §S)",
            "left(§T, §S)",
            "right(§T, §S)",
            "substr(§T, §S, §S)",
            "split_part(§T, 'X', §S)",
            "substr_index(§T, 'X', §S)",
            "replace(§T, '0', §T)",
            "coalesce(§T, §T)",
            "CAST(§N AS VARCHAR(§S))",
            "arrow_cast(§T, 'Utf8')",
            "array_to_string(§L, §T)",
            "(SELECT string_agg(span_id, ',') FROM spans)",
        ],
        // lists
        'L' => &[
            "[id, id]",
            "string_to_array(id, '0')",
            "string_to_array(§T, 'X')",
            "[§T]",
            "array_concat(§L, §L)",
            "array_slice(§L, §S, §S)",
            "array_remove_n(§L, id, §S)",
            "array_replace_n(§L, id, §T, §S)",
            "CAST(NULL AS VARCHAR[§S])",
        ],
        // conditions
        'B' => &[
            "n > 5",
            "id <> t",
            "§N BETWEEN §N AND §N",
            "§T < §T",
            "(§B OR §B)",
            "§T LIKE '%1'",
            "§N IN (§S, §S)",
        ],
        // aggregates
        'A' => &[
            "count(*)",
            "max(n)",
            "min(§T)",
            "count(DISTINCT §T)",
            "string_agg(§T, repeat('-', §S))",
            "array_agg(§T)",
            "approx_percentile_cont(§N, 0.5, §S)",
            "approx_percentile_cont_with_weight(§N, §S, 0.5, §S)",
            "median(§N)",
            "nth_value(§T, §S)",
            "approx_distinct(§T)",
            "percentile_sketch(§N)",
        ],
        // window functions, and their windows
        'F' => {
            &["row_number()", "ntile(§S)", "lag(§T, §S)", "lead(§N, §S)", "first_value(§T)", "§A"]
        }
        'W' => &[
            "",
            "PARTITION BY n / 10",
            "ORDER BY §N",
            "PARTITION BY §T",
            "PARTITION BY n / 50 ORDER BY n ROWS BETWEEN §S PRECEDING AND §S FOLLOWING",
        ],
        // rows with the columns id, n and t
        'R' => &[
            "(SELECT span_id AS id, duration_nanos AS n, name AS t FROM spans)",
            "(SELECT span_id AS id, duration_nanos AS n, resource.long AS t FROM spans)",
            "(SELECT span_id AS id, duration_nanos AS n, attr('long') AS t FROM spans)",
            "(SELECT to_hex(value) AS id, value AS n, 'x' AS t FROM range(§S))",
            "(SELECT id, §N AS n, §T AS t FROM §R WHERE §B)",
            "(SELECT a.id, b.n, a.t FROM §R a JOIN §R b ON a.n % §S = b.n % 100)",
            "(SELECT a.id, b.n, b.t FROM §R a, §R b)",
            "(SELECT unnest(§L) AS id, n, t FROM §R)",
            "(SELECT * FROM §R UNION ALL SELECT * FROM §R)",
            "(SELECT * FROM §R ORDER BY §T LIMIT §S)",
        ],
        // statements
        _ => &[
            "SELECT §T AS a, §N AS b FROM §R LIMIT §S OFFSET §S",
            "SELECT §L FROM §R WHERE §B",
            "SELECT §A FROM §R",
            "SELECT §T AS a, §A AS b FROM §R GROUP BY 1 ORDER BY 2 DESC NULLS LAST LIMIT §S",
            "SELECT DISTINCT §T AS a FROM §R ORDER BY 1 LIMIT §S",
            "SELECT §A FROM §R GROUP BY CUBE (id, n, t)",
            "SELECT §F OVER (§W) FROM §R LIMIT §S",
            "SELECT * FROM traceql_metrics('{ } | rate() by (name) | topk(§S)', §S, §S, §S)",
        ],
    }
}

fn expand(form: &str, depth: usize, random: &mut Random) -> String {
    let mut parts = form.split('§');
    let mut text = parts.next().unwrap().to_owned();
    for part in parts {
        let symbol = part.chars().next().unwrap();
        let forms = forms(symbol);
        let form = random.pick(if depth == 0 && symbol != 'S' { &forms[..2] } else { forms });
        text += &expand(form, depth.saturating_sub(1), random);
        text += &part[1..];
    }
    text
}

/// Returns a statement with a very deep or very long expression.
fn large_statement(random: &mut Random) -> String {
    let wrappers = [
        "coalesce(#, t)",
        "lower(#)",
        "(# || t)",
        "nullif(#, t)",
        "CASE WHEN # > t THEN id END",
        "CASE WHEN n > 1 THEN # END",
        "CAST(#)",
    ];
    let form = random.pick(&wrappers).replace('#', random.pick(&wrappers));
    let column = nested(&form, "t", random.index(24));
    let column = listed(&column, random.pick(&[1, 1, 10, 600]), " || ");
    format!("SELECT {column} AS a FROM {} LIMIT 1", forms('R')[0])
}

#[cfg(feature = "soak")]
mod soak {
    use super::*;

    #[test]
    fn fuzz_statements_stay_within_the_memory_of_the_process() {
        let mut random = Random::new(seed("fuzz_statements_stay_within_the_memory_of_the_process"));
        let read = json!({ "max_sql_duration": "300ms", "max_sql_bytes": 20_000_000 });
        let server = small_server(6_000, read);
        for _ in fuzz_rounds(80) {
            let statement = if random.one_in(10) {
                large_statement(&mut random)
            } else {
                expand("§Q", 2 + random.index(3), &mut random)
            };
            let format = random.pick(&["json", "csv", "arrow", "parquet"]);
            // Any answer will do. DataFusion reports some mistakes in statements as its own.
            let (status, text, _) = ask(server.client(), &statement, format);
            println!(
                "{status} {format} {statement:.500} {:.100}",
                if status >= 400 { &text } else { "" }
            );
            check_peak(&server, &statement);
        }
        until("all memory is released", PATIENCE, || {
            server.client().metric("skein_engine_memory_reserved_bytes") == Some(0.0)
        });
        until("the server answers", PATIENCE, || {
            ask(server.client(), "SELECT count(*) AS n FROM spans", "csv").1 == "n\n6000\n"
        });
        check_peak(&server, "all statements");
    }
}
