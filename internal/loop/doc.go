// Package loop has the parts of a background loop: how it repeats, how it sleeps, and how others wake it.
package loop
