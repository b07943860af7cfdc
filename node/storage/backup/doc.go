// Package backup takes, verifies and loads backups (docs/internals/design/backup.md#backup-and-restore,
// docs/operate/backup.md#backup-files).
//
// A backup holds the replicated state at one index, and this node's log from the horizon up to that index. It
// includes everything that was acknowledged before it began. It holds no members, votes, credentials or settings.
//
// A running backup keeps its unread entries from being deleted. Three limits protect the node from that: it runs
// one backup at a time, aborts it after a timeout, and aborts it before the pinned entries would fill the log.
//
// Package archive has the format, and package chain the continuous backup.
// Roles and the audit trail are left to node/api.
package backup
