#!/bin/sh
# Regenerates pluginv1 and python/*_pb2.py from proto/. The committed code comes from protoc 3.21.12 (Debian 12: protobuf-compiler).
set -eu
cd "$(dirname "$0")"
export GOBIN="$PWD/../bin"
go install google.golang.org/protobuf/cmd/protoc-gen-go@v1.36.12
go install google.golang.org/grpc/cmd/protoc-gen-go-grpc@v1.6.0
PATH="$GOBIN:$PATH" protoc -I proto --python_out=python \
	--go_out=paths=source_relative:pluginv1 --go-grpc_out=paths=source_relative:pluginv1 proto/*.proto
