// Package console drives the console in Chromium, against real nodes. It also takes the screenshots.
package console
