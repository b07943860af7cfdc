// Package postgres connects Penstock to PostgreSQL. docs/guides/connectors/postgres.md is its manual.
//
// The source reads a replication slot (replication.go) or an outbox table (outbox.go). It lets the server forget a
// change only after the node has committed it.
//
// The sink (sink.go) writes events as rows (eventtable.go), or applies the source's changes (apply.go, statement.go).
// Both commit together with a mark for each event (marks.go), so a duplicate delivery has no effect.
package postgres
