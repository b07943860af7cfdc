#!/usr/bin/python3 -B
"""A plugin. Its source follows a file of JSON lines. Its sink writes each event's data to a file."""

import json
import os
import tempfile
import time
from urllib.parse import quote
from zlib import crc32

from connector_pb2 import DATA_KIND_JSON, EXACTNESS_OVERWRITE, CheckResponse, Description, Event, Finding
from penstock_plugin import Gap, Permanent, serve
from sink_pb2 import CLASS_POISON, STATUS_DELIVERED, STATUS_FAILED, DeliverResponse
from source_pb2 import SourceBatch


def path_of(instance):
    config = json.loads(instance.config)
    if set(config) != {"path"} or not os.path.isabs(str(config["path"])):
        raise Permanent("want only the setting path, with an absolute path")
    return config["path"]


class Connector:
    def describe(self, instance):
        path_of(instance)
        return Description(exactness=EXACTNESS_OVERWRITE)

    def check(self, instance):
        ok = os.path.exists(path_of(instance))
        return CheckResponse(findings=[Finding(subject="path", ok=ok, detail="" if ok else "it does not exist")])


class Source:
    """Checkpoints the last line that it read, so that it notices most truncations and replacements."""

    def open(self, request):
        self.path, self.skipped = path_of(request.instance), request.skip_gap
        self.gaps, self.start, self.end, self.checksum = json.loads(request.checkpoint or "[0,0,0,0]")
        if request.skip_gap:
            self.gaps += 1  # part of each id, because positions repeat after a gap
            self.start = self.end = self.checksum = 0

    def read(self, request):
        batch, limit = SourceBatch(), self.end + request.max_bytes
        with open(self.path, "rb") as file:
            file.seek(self.start)
            if crc32(file.read(self.end - self.start)) != self.checksum:
                raise Gap(f"the file was truncated or replaced, so lines after byte {self.end} may be missing")

            while len(batch.records) < request.max_records and self.end < limit:
                line = file.readline()
                if not line.endswith(b"\n"):
                    break  # the next read gets an unfinished line again
                self.start, self.end, self.checksum = self.end, self.end + len(line), crc32(line)
                # The node keeps a line that is not JSON as poison.
                batch.records.add(event=Event(
                    id=f"{self.gaps}-{self.start}", source="file:" + quote(self.path), type="line",
                    data_kind=DATA_KIND_JSON, data=line[:-1]))
        if not batch.records and not self.skipped:
            time.sleep(request.max_wait_ms / 1000)
            return None

        # A skip ends with the next checkpoint, even if there are no records.
        self.skipped = False
        batch.checkpoint = json.dumps([self.gaps, self.start, self.end, self.checksum]).encode()
        return batch

    def ack(self, request):
        """A source for a queue would delete its messages here."""

    def cleanup(self, instance):
        """A source for a queue would delete its subscription here."""


class Sink:
    """Delivers exactly once, because a duplicate writes the same bytes under the same name."""

    def open(self, instance):
        self.path = path_of(instance)
        self.prefix = f"{self.path}/{instance.cluster_id}-{instance.generation}-{instance.name}"
        self.dir = os.open(self.path, os.O_RDONLY)

    def deliver(self, batch):
        response = DeliverResponse()
        held_back = False
        for delivery in batch.deliveries:
            if held_back:
                response.results.add(status=STATUS_FAILED, reason="an earlier event failed")
                continue
            if not delivery.event.data:
                held_back = batch.parks  # The event stays pending, so the later ones must not overtake it.
                response.results.add(status=STATUS_FAILED, failure=CLASS_POISON, reason="the event has no data")
                continue
            # After an exception, the node tries the whole batch again.
            with tempfile.NamedTemporaryFile(dir=self.path, prefix=".tmp", delete=False) as file:
                file.write(delivery.event.data)
                file.flush()
                os.fsync(file.fileno())
            os.rename(file.name, f"{self.prefix}-{delivery.seq}.data")
            response.results.add(status=STATUS_DELIVERED)
        os.fsync(self.dir)
        return response


serve(Connector(), source=Source(), sink=Sink())
