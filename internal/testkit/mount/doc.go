// Package mount gives tests real file systems that fill up or become read-only. Mounting needs root on Linux, so its
// functions skip the test everywhere else.
package mount
