"""A file of `skein bench corpus`, and the facts about it that the questions need."""

import json
import struct
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class Corpus:
    """An uncompressed corpus. Times are Unix seconds."""

    path: Path
    start: int
    end: int
    # Arrivals are random, so the last trace may start after the end.
    last_start: int
    needle: str
    needle_trace: str

    @staticmethod
    def open(path: Path) -> "Corpus":
        """Reads the truth file beside the corpus."""
        truth = json.loads(Path(f"{path}.truth.json").read_text())
        needle, trace = next(iter(truth["needles"].items()))
        start = truth["arguments"]["start"]
        return Corpus(path, start, start + truth["arguments"]["seconds"], truth["last_start_ns"] // 10**9, needle, trace)

    def requests(self) -> Iterator[bytes]:
        """Yields the OTLP requests."""
        with self.path.open("rb") as file:
            while head := file.read(4):
                yield file.read(struct.unpack(">I", head)[0])
