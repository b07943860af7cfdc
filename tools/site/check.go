package main

import (
	"errors"
	"fmt"
	"html"
	"io/fs"
	"net/url"
	"path"
	"regexp"
	"strings"
)

var (
	warning = regexp.MustCompile(`\b(WARN|ERROR)\b`)
	// reference matches the tag and the address of a link, a picture, a script or a style sheet.
	reference = regexp.MustCompile(`<(\w+)\s(?:[^<>]*\s)?(?:href|src)="([^"]*)"`)
)

// checkLinks reports each reference of a built page that leads nowhere, or that makes a browser call another host.
func checkLinks(site fs.FS) error {
	files := map[string]string{}
	err := fs.WalkDir(site, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		content, err := fs.ReadFile(site, name)
		files[name] = string(content)
		return err
	})
	if err != nil {
		return fmt.Errorf("read the site: %w", err)
	}

	var broken []error
	for name, text := range files {
		if path.Ext(name) != ".html" {
			continue
		}
		for _, m := range reference.FindAllStringSubmatch(text, -1) {
			if err := checkReference(files, name, m[1], html.UnescapeString(m[2])); err != nil {
				broken = append(broken, fmt.Errorf("%s refers to %s: %w", name, m[2], err))
			}
		}
	}
	return errors.Join(broken...)
}

func checkReference(files map[string]string, from, tag, address string) error {
	u, err := url.Parse(address)
	if err != nil {
		return err
	}

	if u.Scheme != "" || u.Host != "" {
		if tag != "a" {
			return errors.New("the page would load it from another host")
		}
		return nil
	}

	target := from
	if u.Path != "" {
		target = path.Join(path.Dir(from), u.Path)
	}
	text, exists := files[target]
	if !exists {
		return errors.New("no such file")
	}
	if u.Fragment != "" && !strings.Contains(text, ` id="`+u.Fragment+`"`) {
		return errors.New("no such heading")
	}
	return nil
}
