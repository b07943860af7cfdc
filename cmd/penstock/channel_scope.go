package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"penstock/internal/spec"
)

// scope lists the channels that a set of files is responsible for. As in roles, each pattern is a name, or a prefix followed
// by *. It guards against mistakes and is not a permission, so nodes know nothing about it.
type scope []string

func (s scope) String() string { return strings.Join(s, ",") }

func (s scope) validate() error {
	for _, pattern := range s {
		if pattern != "*" && !spec.ValidName(strings.TrimSuffix(pattern, "*")) {
			return fmt.Errorf("--scope %q: want a channel's name, or a prefix followed by *, such as 'shop.*'", pattern)
		}
	}
	return nil
}

// contains reports whether any pattern matches the channel. An empty scope contains no channel.
func (s scope) contains(channel string) bool {
	return slices.ContainsFunc(s, func(pattern string) bool {
		prefix, isPrefix := strings.CutSuffix(pattern, "*")
		return channel == pattern || (isPrefix && strings.HasPrefix(channel, prefix))
	})
}

// checkDeclared rejects channels outside the scope, because applying them could overwrite another team's.
// Without a scope, the files may declare any channel.
func (s scope) checkDeclared(channels []spec.Channel) error {
	if len(s) == 0 {
		return nil
	}

	var errs []error
	for _, c := range channels {
		if !s.contains(c.Name) {
			errs = append(errs, fmt.Errorf("the files declare channel %q, which is outside the scope %s", c.Name, s))
		}
	}
	return errors.Join(errs...)
}
