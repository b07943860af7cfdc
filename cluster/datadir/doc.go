// Package datadir manages a node's data directory. It provides the lock against a second process, durable
// file operations, small checksummed files (sealed.go), and errors with exit codes (exit.go).
package datadir
