package main

import (
	"io"
	"log/slog"

	"penstock/internal/logbuffer"
)

// bufferStderr puts a queue in front of standard error, so that a blocked output can neither stall a node nor keep it from
// exiting. run flushes the queue after it has printed the command's error.
func (a *app) bufferStderr(logFormat string) {
	direct := slog.New(logHandler(a.stderr, logFormat, slog.LevelWarn))
	a.logBuffer = logbuffer.New(a.stderr, func(lines uint64) {
		direct.Warn("log lines were dropped because standard error did not accept them", "lines", lines)
	})
	a.stderr = a.logBuffer
}

func logHandler(w io.Writer, format string, level slog.Leveler) slog.Handler {
	options := &slog.HandlerOptions{Level: level}
	if format == "json" {
		return slog.NewJSONHandler(w, options)
	}
	return slog.NewTextHandler(w, options)
}
