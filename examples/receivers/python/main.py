"""Records a payment, or queues a survey or a reminder, once for each event. See docs/guides/receiving.md."""

import os
from contextlib import closing
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psycopg2

import receiver

MAX_BODY = 32 << 20


def pay(cursor, event):
    cursor.execute("INSERT INTO payments VALUES (%s, %s)", (event.id, event.data["cents"]))


def queue_mail(template, cursor, event):
    """Writes to an outbox table, because a transaction can't undo an email."""
    cursor.execute("INSERT INTO mail_outbox VALUES (%s, %s)", (event.id, template))


# A handler's name is stored with the marks, so keep the name even if the path changes.
HANDLERS = {
    "/": ("payment", pay),
    "/survey": ("survey", partial(queue_mail, "survey")),
    "/remind": ("reminder", partial(queue_mail, "reminder")),
}


class Handler(BaseHTTPRequestHandler):
    timeout = 60

    def do_POST(self):
        self.send_response(self.receive())
        self.end_headers()

    def receive(self):
        path = self.path.partition("?")[0]
        if path not in HANDLERS:
            return 404
        name, process = HANDLERS[path]
        length = int(self.headers.get("content-length", "0"))
        if not 0 <= length <= MAX_BODY:
            return 413
        try:
            events = receiver.verify(os.environ["WEBHOOK_SECRET"], self.headers, self.rfile.read(length))
        except ValueError as error:
            self.log_error("%s", error)
            return 401
        try:
            with closing(psycopg2.connect(os.environ["DATABASE_URL"])) as connection:
                for event in events:
                    receiver.once(connection, name, event, process)
        except Exception as error:
            self.log_error("%r", error)
            return 500
        return 204


server = ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler)
print(f"http://127.0.0.1:{server.server_port}", flush=True)
server.serve_forever()
