// Package factory builds the sink of an emitter from its spec and from the node's resources. It knows every kind of sink,
// so that package emit needs none of them.
//
// [NewSink] (newsink.go) opens the sink of the emitter's kind, and wraps it in the layers that the emitter needs. An attempt
// passes them from left to right:
//
//	Deps.Trace ─> postpone.go ─> transform.go ─> panics.go ─> webhook, file, stdout, plugin or queue
//
// [Try] (trial.go) tests a destination without delivering an event from the log.
package factory
