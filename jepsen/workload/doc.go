// Package workload provides the channels and clients of a run: writers of numbered events, writers with
// source offsets, and readers.
//
// Each attempt is a separate operation in the history. After an unknown outcome, a writer retries with the
// same ids. A writer has at most one request in flight, so its events must appear in the order written.
package workload
