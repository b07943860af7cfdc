// Package listen limits the connections of an HTTP port, so that no client can lock others out, and so that
// connections cannot use up the file descriptors that the log needs.
//
// At the limit, a new connection replaces one that is idle or only reads. A write is never interrupted.
// Each connection pays for its work until it proves a credential (package unauthenticated).
// Serve limits what a request can make the server hold: its header fields, and a body that nobody reads.
// Retire takes a port out of use without failing an inbound webhook.
package listen
