package config

import (
	"encoding/hex"
	"regexp"

	"penstock/internal/pluginhost"
	"penstock/internal/spec"
)

// Plugins lists the programs that channels may run on this node. A spec cannot add one.
type Plugins struct {
	Executables []string `yaml:"executables" sample:"# mine=/usr/local/lib/penstock/mine" doc:"NAME=/path or NAME=/path@sha256:HEX; penstock-connect needs no entry"`
	Env         []string `yaml:"env" sample:"# AWS_*" doc:"variables that plugins inherit; a final * matches any ending"`
}

var executablePattern = regexp.MustCompile(`^([^=]+)=(/[^@]+)(?:@sha256:([0-9a-f]{64}))?$`)

func (k *checker) plugins() {
	seen := map[string]bool{}
	for _, entry := range k.Plugins.Executables {
		m := executablePattern.FindStringSubmatch(entry)
		if m == nil || !spec.ValidName(m[1]) || seen[m[1]] {
			k.bad("plugins.executables", entry, "want NAME=/path or NAME=/path@sha256:HEX, with a unique lower-case name and 64 hex digits")
			continue
		}
		seen[m[1]] = true
	}

	for _, name := range k.Plugins.Env {
		if !envPattern.MatchString(name) {
			k.bad("plugins.env", name, "want names of variables, or prefixes followed by *")
		}
	}
}

// ByName returns the valid entries of Executables.
func (p Plugins) ByName() map[string]pluginhost.Executable {
	out := map[string]pluginhost.Executable{}
	for _, entry := range p.Executables {
		if m := executablePattern.FindStringSubmatch(entry); m != nil {
			sum, _ := hex.DecodeString(m[3]) // the pattern admits only hex
			out[m[1]] = pluginhost.Executable{Path: m[2], SHA256: sum}
		}
	}
	return out
}
