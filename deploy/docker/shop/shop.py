"""A small shop that sends traces and logs over OTLP, and profiles to Pyroscope. Its services are objects in one process.

OTEL_EXPORTER_OTLP_ENDPOINT says where to (http://localhost:4318 if not set), SHOP_ORDERS after how many orders it stops.
"""

import itertools
import os
import random
import time
from collections.abc import Iterator
from contextlib import contextmanager

from opentelemetry._logs import LogRecord, SeverityNumber
from opentelemetry.exporter.otlp.proto.http._log_exporter import OTLPLogExporter
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk._logs import LoggerProvider
from opentelemetry.sdk._logs.export import BatchLogRecordProcessor
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.trace import Span, SpanKind, StatusCode


class Service:
    """A service with its own name in all signals."""

    def __init__(self, name: str) -> None:
        self.name = name
        resource = Resource.create({"service.name": name, "service.namespace": "shop"})
        self.spans = TracerProvider(resource=resource)
        self.spans.add_span_processor(BatchSpanProcessor(OTLPSpanExporter(), schedule_delay_millis=1000))
        profiled(self.spans)
        self.logs = LoggerProvider(resource=resource)
        self.logs.add_log_record_processor(BatchLogRecordProcessor(OTLPLogExporter(), schedule_delay_millis=1000))

    @contextmanager
    def span(self, name: str, kind: SpanKind = SpanKind.INTERNAL, **attributes: str | int) -> Iterator[Span]:
        named = {key.replace("_", "."): value for key, value in attributes.items()}
        with self.spans.get_tracer("shop").start_as_current_span(name, kind=kind, attributes=named) as span:
            yield span

    def say(self, text: str, severity: SeverityNumber = SeverityNumber.INFO) -> None:
        """Writes a log line. It carries the id of the current trace."""
        record = LogRecord(timestamp=time.time_ns(), severity_number=severity, severity_text=severity.name, body=text)
        self.logs.get_logger("shop").emit(record)

    @contextmanager
    def call(self, other: "Service", route: str) -> Iterator[Span]:
        """A request to another service: a span of the client, and in it one of the server."""
        method, path = route.split()
        with (
            self.span(method, SpanKind.CLIENT, server_address=other.name, url_path=path),
            other.span(route, SpanKind.SERVER, http_request_method=method, http_route=path) as span,
        ):
            yield span

    def end(self) -> None:
        self.spans.shutdown()
        self.logs.shutdown()


def profiled(spans: TracerProvider) -> None:
    """Connects spans with profiles, if Pyroscope's packages are installed and PYROSCOPE_SERVER_ADDRESS is set."""
    if "PYROSCOPE_SERVER_ADDRESS" in os.environ:
        from pyroscope.otel import PyroscopeSpanProcessor

        spans.add_span_processor(PyroscopeSpanProcessor())


def work(milliseconds: float) -> None:
    """Spends half of the time computing and half waiting, as most programs do."""
    time.sleep(milliseconds / 2000)
    end = time.perf_counter() + milliseconds / 2000
    while time.perf_counter() < end:
        sum(range(1000))


def order(frontend: Service, cart: Service, payment: Service, number: int) -> None:
    with frontend.span("POST /checkout", SpanKind.SERVER, http_request_method="POST", http_route="/checkout", order_number=number) as request:
        work(3)
        with frontend.call(cart, "GET /cart"), cart.span("SELECT items", SpanKind.CLIENT, db_system="postgresql", db_name="carts"):
            # Every tenth query runs without an index, so it is slow.
            work(200 if number % 10 == 9 else 4)
        with frontend.call(payment, "POST /charge") as charge:
            work(random.uniform(5, 20))
            if number % 20 == 13:
                payment.say(f"order {number}: the card was declined", SeverityNumber.ERROR)
                for span in (charge, request):
                    span.set_status(StatusCode.ERROR, "card declined")
                return
        frontend.say(f"order {number} is on its way")


def main() -> None:
    if "PYROSCOPE_SERVER_ADDRESS" in os.environ:
        import pyroscope

        pyroscope.configure(application_name="shop", server_address=os.environ["PYROSCOPE_SERVER_ADDRESS"])
    services = (Service("frontend"), Service("cart"), Service("payment"))
    orders = os.environ.get("SHOP_ORDERS")
    try:
        for number in range(int(orders)) if orders else itertools.count():
            order(*services, number)
            time.sleep(random.expovariate(20))
    finally:
        for service in services:
            service.end()


if __name__ == "__main__":
    main()
