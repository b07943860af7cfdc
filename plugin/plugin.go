// Package plugin is the Go SDK for Penstock's sources and sinks. A plugin's main function calls Serve.
//
// The node starts one process for each source and emitter, and may kill it at any moment. The .proto files in proto/
// define every call and field. This module imports nothing of Penstock's core.
package plugin

import "context"

// Connector integrates one external system. Either Source or Sink may be nil.
type Connector struct {
	Source SourceConnector
	Sink   SinkConnector
}

// Checker is the part that sources and sinks have in common.
type Checker interface {
	// Describe validates the configuration without using the network. Secrets may still be references.
	Describe(in *Instance) (*Description, error)
	// Check tries the connection and the settings of the other system, and changes nothing there.
	Check(ctx context.Context, in *Instance) []*Finding
}

// SourceConnector opens sources.
type SourceConnector interface {
	Checker
	// Open resumes after the committed checkpoint and offsets. ctx ends when Open returns.
	Open(ctx context.Context, req *OpenSourceRequest) (Source, error)
	// Cleanup removes the things that a deleted source held upstream. It may be retried.
	Cleanup(ctx context.Context, in *Instance) error
}

// Outliner is a SourceConnector that describes its records to the checks of the channel's sinks.
type Outliner interface {
	// Outline is called after Check. Its result is passed to the sinks in Instance.Upstream, so it must not contain
	// secrets.
	Outline(ctx context.Context, in *Instance) ([]byte, error)
}

// Source is an open source. After any error the node ends the process and opens a new one.
type Source interface {
	// Read returns the next batch, or nil after req.MaxWaitMs. Reads never overlap.
	Read(ctx context.Context, req *ReadRequest) (*SourceBatch, error)
	// Ack says that a batch is committed. Acks come in order, and may run concurrently with Read.
	Ack(ctx context.Context, req *AckRequest) error
	// Close is called at a clean stop, after all other calls have returned.
	Close() error
}

// SinkConnector opens sinks.
type SinkConnector interface {
	Checker
	// Open connects to the destination. ctx ends when Open returns.
	Open(ctx context.Context, in *Instance) (Sink, error)
}

// Sink is an open sink. It stays open after an error, so it must reconnect by itself.
type Sink interface {
	Schema

	// Deliver returns one result for each delivery, or one error for all. It must be safe for concurrent use. The batch's
	// memory is reused after Deliver returns, so clone any delivery, event or data that you keep.
	Deliver(ctx context.Context, batch *SinkBatch) ([]*Result, error)
	// Close is called at a clean stop, after all other calls have returned.
	Close() error
}

// Schema prepares a destination. The node calls it only if the Description has PreparesSchemas.
type Schema interface {
	// Prepare must be idempotent. It rejects a change that would lose data with a Permanent error.
	Prepare(ctx context.Context, version *SchemaVersion) error
}

// NoSchema is embedded by sinks that have nothing to prepare.
type NoSchema struct{}

// Prepare does nothing.
func (NoSchema) Prepare(context.Context, *SchemaVersion) error { return nil }
