// Package docs runs what the documents tell a new user to type, as it is printed: README's first commands and
// docs/start/getting-started.md. Only ports, directories and the build are put in the place of those in the text. It
// holds no product code.
package docs
