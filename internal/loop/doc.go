// Package loop has the parts of a background loop: how it sleeps, and how others wake it.
package loop
