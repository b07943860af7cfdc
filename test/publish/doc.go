// Package publish tests that the modules client and plugin work for others once the repository has an address.
package publish
