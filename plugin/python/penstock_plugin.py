"""Serves a Penstock plugin: the handshake, the health service and shutdown. It needs grpcio and protobuf."""

import os
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc
from google.protobuf import symbol_database

import connector_pb2
import schema_pb2
import sink_pb2
import source_pb2

# The node reads these measurements, such as gauges["lag_bytes"], once a second.
gauges = {}

_SERVING = b"\x08\x01"  # an encoded grpc.health.v1.HealthCheckResponse


class Permanent(Exception):
    """Another attempt would fail too. Exceptions other than Permanent, Auth and Gap are transient."""


class Auth(Exception):
    """The other system rejects the credentials."""


class Gap(Exception):
    """A source's records may be missing. It stops until an operator decides, and open gets skip_gap if they accept the loss."""


def serve(connector, source=None, sink=None, schema=None):
    """Serves until the node stops the plugin.

    Each argument has the calls of its service as lower-case methods. They take the request and return the response,
    or None for an empty one. Nothing may be printed to standard output before serve.
    """
    if os.environ.get("PLUGIN_COOKIE") != "penstock":
        sys.exit("This is a plugin. A Penstock node starts it.")
    stop = threading.Event()

    def shutdown(_request, _context):
        stop.set()
        return b""

    def read_gauges(_request, _context):
        return connector_pb2.GaugesResponse(gauges=dict(gauges)).SerializeToString()

    handlers = [
        _raw("grpc.health.v1.Health", "Check", lambda _request, _context: _SERVING),
        _raw("plugin.GRPCController", "Shutdown", shutdown),
        _raw("penstock.plugin.v1.Connector", "Gauges", read_gauges),
        _service(connector_pb2, connector),
        _service(source_pb2, source),
        _service(sink_pb2, sink),
        _service(schema_pb2, schema),
    ]
    # Threads start on demand. Allow more than an emitter's highest concurrency, so that a health check never waits.
    server = grpc.server(ThreadPoolExecutor(1100), handlers, options=[("grpc.max_receive_message_length", -1)])
    socket = os.path.join(os.environ["PLUGIN_UNIX_SOCKET_DIR"], "plugin.sock")
    server.add_insecure_port("unix:" + socket)
    server.start()
    print(f"1|1|unix|{socket}|grpc", flush=True)
    stop.wait()
    server.stop(grace=1).wait()


def _raw(service, method, function):
    return grpc.method_handlers_generic_handler(service, {method: grpc.unary_unary_rpc_method_handler(function)})


def _service(module, implementation):
    (service,) = module.DESCRIPTOR.services_by_name.values()
    methods = {}
    for method in service.methods:
        if function := getattr(implementation, method.name.lower(), None):
            methods[method.name] = _method(function, symbol_database.Default().GetSymbol(method.input_type.full_name))
    return grpc.method_handlers_generic_handler(service.full_name, methods)


def _method(function, request_type):
    def handle(request, context):
        try:
            response = function(request)
        except Permanent as error:
            context.abort(grpc.StatusCode.FAILED_PRECONDITION, str(error))
        except Auth as error:
            context.abort(grpc.StatusCode.UNAUTHENTICATED, str(error))
        except Gap as error:
            context.abort(grpc.StatusCode.DATA_LOSS, str(error))
        except Exception as error:
            context.abort(grpc.StatusCode.UNKNOWN, f"{type(error).__name__}: {error}")
        return b"" if response is None else response.SerializeToString()

    return grpc.unary_unary_rpc_method_handler(handle, request_type.FromString)
