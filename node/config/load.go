package config

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"regexp"
	"slices"
	"strings"

	"penstock/internal/smallfile"
)

// maxFileBytes limits the configuration file.
const maxFileBytes = 1 << 20

// fileReader is smallfile.ReadOnce while a process starts, when the file may be a pipe, and smallfile.Read afterwards.
type fileReader func(path string, limit int64) ([]byte, error)

// Load reads and validates a node's configuration. Later sources override earlier ones: the defaults, the
// file (skipped if path is empty), the PENSTOCK_SECTION_KEY variables in environ (formatted like os.Environ),
// and overrides (from flags, by key). It creates nothing on disk.
func Load(path string, environ []string, overrides map[string]string) (Config, error) {
	return loadForNode(smallfile.ReadOnce, path, environ, overrides)
}

// Reload is Load for a running node. It accepts only a regular file, because a pipe would block all later reloads, or seem
// to be an empty configuration once it has been read.
func Reload(path string, environ []string, overrides map[string]string) (Config, error) {
	// The null device is a common way to say "no file", and it reads the same every time.
	if path == os.DevNull {
		path = ""
	}
	return loadForNode(smallfile.Read, path, environ, overrides)
}

func loadForNode(readFile fileReader, path string, environ []string, overrides map[string]string) (Config, error) {
	c, err := readValid(readFile, path, environ, overrides)
	if err != nil {
		return Config{}, err
	}
	if err := c.CheckNames(context.Background(), net.DefaultResolver); err != nil {
		return Config{}, err
	}
	return c, nil
}

// LoadOffline is Load for a command that starts no node. It does not resolve the node's names, because they may exist
// only while the node runs, or have been lost with it.
func LoadOffline(path string, environ []string, overrides map[string]string) (Config, error) {
	return readValid(smallfile.ReadOnce, path, environ, overrides)
}

func readValid(readFile fileReader, path string, environ []string, overrides map[string]string) (Config, error) {
	c, err := read(readFile, path, environ, overrides)
	if err != nil {
		return Config{}, err
	}
	if err := c.Validate(); err != nil {
		return Config{}, err
	}
	return c, nil
}

// read is Load without validation.
func read(readFile fileReader, path string, environ []string, overrides map[string]string) (Config, error) {
	c := Default()
	c.origins = map[string]origin{}
	s := schemaOf(&c)

	if path != "" {
		b, err := readFile(path, maxFileBytes)
		if err != nil {
			return Config{}, fmt.Errorf("read configuration: %w", err)
		}
		if err := s.file(path, b); err != nil {
			return Config{}, err
		}
	}
	if err := s.environ(environ); err != nil {
		return Config{}, err
	}
	return c, s.overrides(overrides)
}

// variable is the name of the environment variable of a key: node.data_dir is PENSTOCK_NODE_DATA_DIR.
func variable(key string) string {
	return "PENSTOCK_" + strings.ToUpper(strings.ReplaceAll(key, ".", "_"))
}

// SettingVariables returns the names of the environment's variables that change a setting.
func SettingVariables(environ []string) []string {
	isSetting := map[string]bool{}
	for key := range schemaOf(new(Default())).fields {
		isSetting[variable(key)] = true
	}

	var names []string
	for _, entry := range environ {
		name, value, _ := strings.Cut(entry, "=")
		if isSetting[name] && value != "" {
			names = append(names, name)
		}
	}
	return names
}

// platform matches the variables that Kubernetes sets for a service whose name starts with penstock.
var platform = regexp.MustCompile(`_SERVICE_(HOST|PORT)(_[A-Z0-9_]+)?$|_PORT(_[0-9]+_(TCP|UDP)(_(PROTO|PORT|ADDR))?)?$`)

// others matches PENSTOCK_ variables that are not settings: those of the command line, the fault harness and
// the tests, and the secrets of channels.
var others = regexp.MustCompile(`^PENSTOCK_(ADDR|CA|CERT|KEY|EXPECT_CLUSTER|CONFIG|OUTPUT|TOKEN|TOKENS|TOKEN_FILE|FULL|SYSTEMS|BINARY|CORPUS|(SECRET|CHAOS|TEST|BENCH|WRITE)_\w+)$`)

// environ applies the PENSTOCK_* variables. An unknown key in a known section is an error, as in the file.
// Any other unknown variable causes a warning.
func (s *schema) environ(environ []string) error {
	byVariable := map[string]string{}
	sections := map[string]string{}
	for key := range s.fields {
		byVariable[variable(key)] = key
		if section, _, dotted := strings.Cut(key, "."); dotted {
			sections[variable(section)+"_"] = section
		}
	}

	var errs []error
	for _, kv := range slices.Sorted(slices.Values(environ)) {
		name, value, _ := strings.Cut(kv, "=")
		if !strings.HasPrefix(name, "PENSTOCK_") {
			continue
		}

		// Ignore an empty value, because an unfilled template must never disable a setting such as auth.tokens.
		if value == "" {
			if byVariable[name] != "" {
				s.config.empty = append(s.config.empty, name)
			}
			continue
		}

		if key, ok := byVariable[name]; ok {
			errs = append(errs, s.set(key, origin{where: "$" + name}, value))
			continue
		}
		if platform.MatchString(name) {
			continue
		}

		inSection := false
		for prefix, section := range sections {
			if strings.HasPrefix(name, prefix) {
				inSection = true
				errs = append(errs, &Fault{
					Where:   "$" + name,
					Key:     section,
					Value:   strings.ToLower(name[len(prefix):]),
					Allowed: "unknown key, want one of: " + s.keysOf(section),
				})
			}
		}
		if !inSection && !others.MatchString(name) {
			s.config.unknown = append(s.config.unknown, name)
		}
	}
	return errors.Join(errs...)
}

// overrides applies the values of flags, sorted by key.
func (s *schema) overrides(overrides map[string]string) error {
	var errs []error
	for _, key := range slices.Sorted(maps.Keys(overrides)) {
		if _, ok := s.fields[key]; !ok {
			section, _, _ := strings.Cut(key, ".")
			errs = append(errs, &Fault{
				Where:   "flag",
				Key:     key,
				Value:   hidden,
				Allowed: "unknown key, want one of: " + s.keysOf(section),
			})
			continue
		}
		errs = append(errs, s.set(key, origin{where: "flag"}, overrides[key]))
	}
	return errors.Join(errs...)
}
