// Package bench compares Penstock with other systems. The Go benchmarks here compare log stores, and the
// command compare measures whole clusters. This is a separate module, so that those systems stay out of the
// product's go.mod. The results are in README.md and RESULTS.md.
package bench
