package export

import (
	"context"
	"log/slog"

	"github.com/go-logr/logr"
	"go.opentelemetry.io/otel"
)

// CaptureLibraryLog turns the errors that the SDK would print into warnings of logger. The SDK has one logger for the
// whole process, so only a program's start may call this.
func CaptureLibraryLog(logger *slog.Logger) {
	otel.SetLogger(logr.FromSlogHandler(libraryLog{logger}))
}

// libraryLog keeps only the message of an error. Its details quote variables, such as the collector's credentials.
type libraryLog struct{ logger *slog.Logger }

func (l libraryLog) Enabled(_ context.Context, level slog.Level) bool {
	return level >= slog.LevelError
}
func (l libraryLog) WithAttrs([]slog.Attr) slog.Handler { return l }
func (l libraryLog) WithGroup(string) slog.Handler      { return l }

func (l libraryLog) Handle(_ context.Context, r slog.Record) error {
	l.logger.Warn("OpenTelemetry's library has failed; check the OTEL_* variables", "step", r.Message)
	return nil
}
