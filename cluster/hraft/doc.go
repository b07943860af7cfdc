// Package hraft adapts hashicorp/raft to Penstock. It provides the transport, the log store, the vote
// store, the logger and a watchdog for leadership transfers. WORKAROUNDS.md lists each library fault that
// it works around, with a test.
//
// The package sets no policy. The transport asks its Node whether it may request votes, and its OwnLog
// which entries are durable.
package hraft
