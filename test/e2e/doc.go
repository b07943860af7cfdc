// Package e2e tests the product from outside, with real penstock processes, disks, loopback sockets and signals. It has
// a harness (harness_*_test.go) and one test per claim. The package uses only the public surface and the client, and has
// no product code.
package e2e
