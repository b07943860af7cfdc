// Package publish tests that others can install the programs, and import the modules client and plugin, once the
// repository has an address.
package publish
