package main

import (
	_ "embed"
	"fmt"
	"io/fs"
	"regexp"
	"slices"
)

const (
	consoleStyle = "node/console/static/console.css"
	consoleLogo  = "node/console/static/icon.svg"
)

//go:embed manual.css
var style []byte

// rootRule matches the rule in which the console's style sheet defines its colours.
var rootRule = regexp.MustCompile(`(?m)^:root \{[^}]*\}\n`)

// theme returns the files that give the site its look, by their paths in the book. It reads the logo and the palette from the
// console, so that the two cannot drift apart.
func theme(repository fs.FS) (map[string][]byte, error) {
	logo, err := fs.ReadFile(repository, consoleLogo)
	if err != nil {
		return nil, fmt.Errorf("read the logo: %w", err)
	}

	css, err := fs.ReadFile(repository, consoleStyle)
	if err != nil {
		return nil, fmt.Errorf("read the palette: %w", err)
	}
	palette := rootRule.Find(css)
	if palette == nil {
		return nil, fmt.Errorf("read the palette: %s has no :root rule", consoleStyle)
	}

	return map[string][]byte{
		"manual.css":        slices.Concat(palette, style),
		"src/logo.svg":      logo,
		"theme/favicon.svg": logo,
		// Like the console, the site uses installed fonts. Without this file, mdBook would bundle its own.
		"theme/fonts/fonts.css": []byte("/* No fonts are bundled. */\n"),
	}, nil
}
