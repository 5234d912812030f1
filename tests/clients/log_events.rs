//! Log records of real SDKs become events of their spans. The applications are in `log_events/`.

#[cfg(feature = "system")]
mod system {
    use std::{path::Path, process::Command};

    use serde_json::{Value, json};

    use crate::support::{
        harness::{Server, merge, nothing_is_cut, tests_dir, wait},
        tools,
    };

    const TENANT: &str = "sdks";
    const CAPTURE: &str = "OTEL_INSTRUMENTATION_GENAI_CAPTURE_MESSAGE_CONTENT";

    fn application(program: &Path, file: &str, service: &str, endpoint: &str) -> Command {
        let mut command = Command::new(program);
        command.arg(tests_dir().join("clients/log_events").join(file)).envs([
            ("OTEL_SERVICE_NAME", service),
            ("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint),
            ("OTEL_EXPORTER_OTLP_HEADERS", format!("x-scope-orgid={TENANT}").as_str()),
            ("OTEL_METRICS_EXPORTER", "none"),
            (CAPTURE, "true"),
        ]);
        command
    }

    fn get(server: &Server, path: &str, parameters: &[(&str, &str)]) -> Value {
        let reply = wait(server.client().get(TENANT, path, parameters));
        assert_eq!(reply.status, 200, "{path}: {}", reply.text());
        reply.json()
    }

    fn list(value: &Value) -> impl Iterator<Item = &Value> {
        value.as_array().into_iter().flatten()
    }

    fn attribute<'a>(event: &'a Value, key: &str) -> Option<&'a str> {
        list(&event["attributes"]).find(|it| it["key"] == key)?["value"]["stringValue"].as_str()
    }

    /// Returns the name, the severity, the exception and the body of an event. Of a message to or
    /// from a model, it takes only the content.
    fn described(event: &Value) -> String {
        let text = |key: &str| attribute(event, key).map(str::to_owned);
        let parsed = |key: &str| serde_json::from_str::<Value>(attribute(event, key)?).ok();
        let mut words = vec![event["name"].as_str().unwrap().to_owned()];
        words.extend(text("log.severity_text"));
        words.extend(text("exception.type"));
        words.extend(text("exception.stacktrace").map(|_| "(stack)".to_owned()));
        match parsed("log.body") {
            Some(body) => words.push(body.get("message").unwrap_or(&body)["content"].to_string()),
            None => words.extend(text("log.body")),
        }
        for key in ["gen_ai.input.messages", "gen_ai.output.messages"] {
            let messages = parsed(key).unwrap_or_default();
            words.extend(list(&messages).map(|it| it["parts"][0]["content"].to_string()));
        }
        words.join(" ")
    }

    /// Returns a line for each event of a service. Spans are in the order of their names and starts.
    fn events(server: &Server, service: &str) -> Vec<String> {
        let statement = format!(
            "SELECT trace_id, span_id FROM spans WHERE resource.service.name = '{service}' ORDER BY name, start_time"
        );
        let (rows, mut lines) =
            (get(server, "/api/sql", &[("query", statement.as_str())]), Vec::new());
        for row in list(&rows) {
            let path = format!("/api/v2/traces/{}", row["trace_id"].as_str().unwrap());
            let filter = format!("{{ span:id = {} }}", row["span_id"]);
            let answer = get(server, &path, &[("q", filter.as_str())]);
            let span = &answer["trace"]["resourceSpans"][0]["scopeSpans"][0]["spans"][0];
            let name = span["name"].as_str().unwrap();
            lines.extend(list(&span["events"]).map(|it| format!("{name}: {}", described(it))));
        }
        lines
    }

    #[test]
    fn logs_of_the_python_and_node_sdks_become_events() {
        let (python, packages) = (tools::python_with("llm.pip"), tools::node_packages());
        let mut settings = nothing_is_cut();
        let ingestion = json!({ "log_events": { "enabled": true } });
        merge(&mut settings, json!({ "overrides": { "defaults": { "ingestion": ingestion } } }));
        let server = Server::start(settings);
        let addresses = &server.client().addresses;
        let http = format!("http://{}", addresses.otlp_http);
        let grpc = format!("http://{}", addresses.otlp_grpc);

        // The earlier conventions have a record for each message, the latest ones for each call.
        let earlier = application(&python, "shop.py", "python", &http);
        let mut latest = application(&python, "shop.py", "python-latest", &http);
        latest.env("OTEL_SEMCONV_STABILITY_OPT_IN", "gen_ai_latest_experimental");
        latest.env(CAPTURE, "event_only");
        let mut node = application(Path::new("node"), "shop.js", "node", &grpc);
        node.env("NODE_PATH", packages.join("node_modules"));
        node.env("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc");
        std::thread::scope(|scope| {
            for mut command in [earlier, latest, node] {
                scope.spawn(move || tools::run_with_input(&mut command, b""));
            }
        });

        let of_flask = [
            "GET /caught/<kind>: exception ERROR KeyError (stack) failed to reserve the item",
            "GET /caught/<kind>: exception ERROR FileNotFoundError (stack) failed to reserve the item",
            "GET /caught/<kind>: exception ERROR OutOfStock (stack) failed to reserve the item",
            // These arrive both ways, and the record has another message or a shorter type.
            "GET /unhandled/<kind>: exception ERROR KeyError (stack) Exception on /unhandled/key [GET]",
            "GET /unhandled/<kind>: exception ERROR FileNotFoundError (stack) Exception on /unhandled/os [GET]",
            "GET /unhandled/<kind>: exception ERROR __main__.OutOfStock (stack) Exception on /unhandled/own [GET]",
            "GET /warn: log WARN only 3 teapots left",
        ];
        let messages = [
            r#"chat small: gen_ai.system.message "Answer briefly.""#,
            r#"chat small: gen_ai.user.message "Hello.""#,
            r#"chat small: gen_ai.assistant.message "How can I help?""#,
            r#"chat small: gen_ai.user.message "How is the weather?""#,
            r#"chat small: gen_ai.choice "It is sunny.""#,
        ];
        let details = [concat!(
            r#"chat small: gen_ai.client.inference.operation.details "Answer briefly." "Hello." "#,
            r#""How can I help?" "How is the weather?" "It is sunny.""#
        )];
        let caught = [
            "caught alone: exception error TypeError (stack) sku is not a string",
            "caught in a field: exception error OutOfStock (stack) failed to reserve the item",
        ];
        let rest = [
            "recorded and logged: exception error RangeError (stack) failed to reserve the item",
            "warn: log warn only 3 teapots left",
        ];
        assert_eq!(events(&server, "python"), [&of_flask[..], &messages[..]].concat());
        assert_eq!(events(&server, "python-latest"), [&of_flask[..], &details[..]].concat());
        assert_eq!(events(&server, "node"), [&caught[..], &messages[..], &rest[..]].concat());

        let totals = "SELECT count(*) AS spans, count(*) FILTER (WHERE status = 'error') AS errors FROM spans";
        let found = get(&server, "/api/sql", &[("query", totals)]);
        assert_eq!(found, json!([{ "spans": 9 + 9 + 6, "errors": 3 + 3 }]));
    }
}
