package main

import (
	"io"
	"log"
	"log/slog"
	"strings"

	"google.golang.org/grpc/grpclog"

	"penstock/node/tracing/export"
)

// The gRPC logger must be set before gRPC is first used. Its output is discarded, because the node reports plugin failures
// itself.
func init() { grpclog.SetLoggerV2(grpclog.NewLoggerV2(io.Discard, io.Discard, io.Discard)) }

// captureLibraryLog turns the lines that libraries write with package log into debug lines of logger.
func captureLibraryLog(logger *slog.Logger) {
	log.SetFlags(0)
	log.SetOutput(libraryLog{logger})
	export.CaptureLibraryLog(logger)
}

type libraryLog struct{ logger *slog.Logger }

// Write cuts the line at its first quotation mark, because net/http quotes the bytes of other systems.
func (l libraryLog) Write(line []byte) (int, error) {
	text, _, _ := strings.Cut(string(line), `"`)
	l.logger.Debug("library output", "text", strings.TrimSpace(text))
	return len(line), nil
}
