"""A Flask application that logs exceptions and calls a model, with OpenTelemetry's SDK and instrumentation libraries.

    shop.py

Requests each of its routes once. The SDK reads its settings from the environment, such as OTEL_EXPORTER_OTLP_ENDPOINT.
"""

import json
import logging
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import flask
import openai
from opentelemetry import _logs, trace
from opentelemetry.exporter.otlp.proto.http._log_exporter import OTLPLogExporter
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.instrumentation.flask import FlaskInstrumentor
from opentelemetry.instrumentation.logging import LoggingInstrumentor
from opentelemetry.instrumentation.openai_v2 import OpenAIInstrumentor
from opentelemetry.sdk._logs import LoggerProvider
from opentelemetry.sdk._logs.export import BatchLogRecordProcessor
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor

app = flask.Flask("shop")
log = logging.getLogger("cart")


class OutOfStock(Exception):
    """An exception class of the application."""


ERRORS = {"key": KeyError("sku"), "os": OSError(2, "No such file or directory"), "own": OutOfStock("no teapots left")}


class Model(BaseHTTPRequestHandler):
    """Answers like OpenAI's API."""

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        choice = {"index": 0, "message": {"role": "assistant", "content": "It is sunny."}, "finish_reason": "stop"}
        usage = {"prompt_tokens": 20, "completion_tokens": 4, "total_tokens": 24}
        body = json.dumps({"id": "answer-1", "created": 1, "model": "small", "object": "chat.completion", "choices": [choice], "usage": usage})
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())


@app.get("/warn")
def warn() -> str:
    log.info("looking at the stock")
    log.warning("only %d teapots left", 3, extra={"sku": "teapot"})
    return "ok"


@app.get("/caught/<kind>")
def caught(kind: str) -> str:
    try:
        raise ERRORS[kind]
    except (KeyError, OSError, OutOfStock):
        log.exception("failed to reserve the item")
    return "ok"


@app.get("/unhandled/<kind>")
def unhandled(kind: str) -> str:
    raise ERRORS[kind]


@app.get("/ask")
def ask() -> str:
    with HTTPServer(("127.0.0.1", 0), Model) as model:
        # If the client fails before it connects, this thread waits forever. It must not keep the process alive.
        threading.Thread(target=model.handle_request, daemon=True).start()
        client = openai.OpenAI(base_url=f"http://127.0.0.1:{model.server_port}/v1", api_key="none", max_retries=0)
        client.chat.completions.create(
            model="small",
            messages=[
                {"role": "system", "content": "Answer briefly."},
                {"role": "user", "content": "Hello."},
                {"role": "assistant", "content": "How can I help?"},
                {"role": "user", "content": "How is the weather?"},
            ],
        )
    return "ok"


if __name__ == "__main__":
    spans, logs = TracerProvider(), LoggerProvider()
    spans.add_span_processor(BatchSpanProcessor(OTLPSpanExporter()))
    logs.add_log_record_processor(BatchLogRecordProcessor(OTLPLogExporter()))
    trace.set_tracer_provider(spans)
    _logs.set_logger_provider(logs)
    logging.basicConfig(level=logging.INFO)
    LoggingInstrumentor().instrument()
    OpenAIInstrumentor().instrument()
    FlaskInstrumentor().instrument_app(app)

    log.warning("this record has no span")
    for path in ["/warn", "/ask", *(f"/{route}/{kind}" for route in ["caught", "unhandled"] for kind in ERRORS)]:
        app.test_client().get(path).close()
    # Logs usually arrive before their spans.
    logs.shutdown()
    spans.shutdown()
