//! Shows the server's advice on a query that has no result.

use skein_base::text::printable;
use skein_frontend::advice::{Advice, AdviceAnswer, NO_SPANS_YET};

use super::{http::Api, shell};

/// Prints the advice to standard error. `parameters` are those of `/api/advice`. An answer is right
/// without advice, so a server that has none, such as Tempo, is no error.
pub(crate) async fn print(api: &Api, parameters: &[(&str, String)]) {
    let answer = api.get("/api/advice", parameters, "application/json").await.ok();
    let answer = answer.and_then(|answer| serde_json::from_slice::<AdviceAnswer>(&answer).ok());
    for Advice { text, start, end, .. } in answer.map(|answer| answer.advice).unwrap_or_default() {
        let text = match start.zip(end) {
            Some((start, end)) => {
                let found = if text.contains("the newest match") { "it" } else { "some" };
                format!("{text}: {} finds {found}", shell::window(start, end))
            }
            // Only the client knows by which address the server's receivers are reached.
            None if text == NO_SPANS_YET => api.advice_without_spans().await.unwrap_or(text),
            None => text,
        };
        eprintln!("skein: {}", printable(&text));
    }
}
