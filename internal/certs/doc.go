// Package certs holds the TLS certificates of a node and runs its handshakes (docs/operate/tls.md).
//
// A certificate names its owner in a URI, the Identity. A Store loads a node's files and reloads them when they
// change. It only takes a set of files that fit together, so a half-finished rotation changes nothing. A Port
// applies a Mode to the connections of one port, and limits the CPU that unknown callers can spend on handshakes.
// An Authority issues certificates for operators who have no PKI.
//
// The package reads no revocation lists and maps no certificate to a role. Package peer renews the connections
// between nodes.
package certs
