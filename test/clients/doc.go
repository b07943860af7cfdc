// Package clients judges the producers and webhook verifiers in Go, Python and TypeScript by the same tests, from outside.
//
//	make client-deps && PENSTOCK_SYSTEMS=1 go test ./test/clients
//
// Each language has a driver: a small program that reads commands as JSON lines, calls its library, and prints what
// happens. driver_test.go describes the lines. For another language, add a driver to testdata, and a row to languages.
package clients
