package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"penstock/internal/expr"
	"penstock/internal/spec"
	"penstock/internal/spec/specfile"
	"penstock/internal/usertext"
)

// channelFiles holds the flags that "channel apply" and "channel diff" share.
type channelFiles struct {
	paths []string
	scope scope
}

func (a *app) addChannelFileFlags(c *cobra.Command, files *channelFiles) {
	c.Flags().StringArrayVarP(&files.paths, "file", "f", nil, "YAML file that declares channels, or a directory of such files; may be given several times")
	c.Flags().StringSliceVar((*[]string)(&files.scope), "scope", nil, "the channels that the files are responsible for: names, or prefixes such as 'shop.*'")
	a.variables.addFlags(c)
}

func (f channelFiles) validate(cmd *cobra.Command) error {
	if len(f.paths) == 0 || slices.Contains(f.paths, "") {
		return fmt.Errorf("channel %s: want -f FILE or -f DIRECTORY", cmd.Name())
	}

	// An unset variable in a script must not remove the restriction.
	if cmd.Flags().Changed("scope") && len(f.scope) == 0 {
		return errors.New("--scope is empty")
	}
	return f.scope.validate()
}

// variableFlags holds the variables of a command that reads channel files.
type variableFlags struct {
	files, assignments []string
	values             specfile.Variables // loaded before the command runs
}

func (v *variableFlags) addFlags(c *cobra.Command) {
	c.Flags().StringArrayVar(&v.assignments, "var", nil, "`NAME=VALUE` for $(NAME) in the files; overrides --var-file, and may be given several times")
	c.Flags().StringArrayVar(&v.files, "var-file", nil, "`file` with one NAME=VALUE on each line; a later file overrides an earlier one")
	c.PreRunE = func(*cobra.Command, []string) error { return v.load() }
}

func (v *variableFlags) load() error {
	v.values = specfile.Variables{}

	for _, file := range v.files {
		text, err := os.ReadFile(file)
		if err != nil {
			return fmt.Errorf("--var-file: %w", err)
		}
		if err := v.values.Load(text); err != nil {
			return fmt.Errorf("%s: %w", file, err)
		}
	}

	for _, assignment := range v.assignments {
		if err := v.values.Set(assignment); err != nil {
			return usageError{fmt.Errorf("--var: %w", err)}
		}
		if name, value, _ := strings.Cut(assignment, "="); strings.TrimSpace(value) == "" {
			return usageError{fmt.Errorf("--var %s is empty, perhaps because a shell variable is unset; to use an empty value, put %[1]s= in a --var-file", name)}
		}
	}
	return nil
}

// channelFile is the content of a file at one moment, or the reason why it could not be read.
type channelFile struct {
	path, text string
	err        error
}

// declaration is a channel together with its place in a file.
type declaration struct {
	spec.Channel
	file   channelFile
	index  int // among the file's channels
	stated specfile.Stated
}

func channelsOf(declared []declaration) []spec.Channel {
	return mapSlice(declared, func(d declaration) spec.Channel { return d.Channel })
}

// locate returns an error that has the file and the line in front of each mistake in message.
func (d declaration) locate(message string) error {
	var errs []error
	for _, mistake := range specfile.ChannelMistakes([]byte(d.file.text), d.index, message) {
		place := d.file.path
		if mistake.Line > 0 {
			place += fmt.Sprint(":", mistake.Line)
		}
		errs = append(errs, fmt.Errorf("%s: channel %q: %s", place, d.Name, mistake.Text))
	}
	return errors.Join(errs...)
}

func (a *app) loadChannelFile(path string) channelFile {
	text, err := a.readFile(path)
	return channelFile{path: path, text: string(usertext.Decode(text)), err: err}
}

// parseChannelFile replaces the variables in a file, and validates all of its channels.
func (a *app) parseChannelFile(file channelFile) ([]declaration, error) {
	if file.err != nil {
		return nil, file.err
	}

	expanded, err := a.variables.values.Expand([]byte(file.text))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file.path, err)
	}
	file.text = string(expanded)

	channels, err := spec.ParseYAML(expanded)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file.path, err)
	}

	var declared []declaration
	var errs []error
	stated := specfile.StatedChannels(expanded)
	for i, channel := range channels {
		d := declaration{Channel: channel, file: file, index: i, stated: stated[channel.Name]}
		if err := errors.Join(d.ValidateEdit(), expr.Validate(&d.Channel)); err != nil {
			errs = append(errs, d.locate(err.Error()))
		}
		declared = append(declared, d)
	}
	return declared, errors.Join(errs...)
}

// readChannelFiles reads and validates the channels in the given files and directories.
func (a *app) readChannelFiles(paths []string) ([]declaration, error) {
	files, err := findChannelFiles(paths)
	if err != nil {
		return nil, err
	}

	return a.parseChannelFiles(mapSlice(files, a.loadChannelFile))
}

// parseChannelFiles validates files that are applied together. If any file is invalid, it returns the errors of all files
// and no channels, because the channels of that file would otherwise look as if they had been removed.
func (a *app) parseChannelFiles(files []channelFile) ([]declaration, error) {
	var all []declaration
	var errs []error
	fileByChannel, fileByQueue := map[string]string{}, map[string]string{}
	for _, file := range files {
		channels, err := a.parseChannelFile(file)
		if err != nil {
			errs = append(errs, err)
			continue
		}

		for _, c := range channels {
			if first, taken := fileByChannel[c.Name]; taken {
				errs = append(errs, fmt.Errorf("%s: the channel %q is also declared in %s", file.path, c.Name, first))
				continue
			}
			fileByChannel[c.Name] = file.path

			for _, q := range c.Queues() {
				if first, taken := fileByQueue[q.Name]; taken {
					errs = append(errs, fmt.Errorf("%s: channel %q: the queue %q is also declared in %s", file.path, c.Name, q.Name, first))
				}
				fileByQueue[q.Name] = file.path
			}
			all = append(all, c)
		}
	}

	if len(errs) > 0 {
		return nil, errors.Join(errs...)
	}
	return all, nil
}

// findChannelFiles replaces each directory by the YAML files in and below it. A directory must have at least one.
func findChannelFiles(paths []string) ([]string, error) {
	var files []string
	for _, path := range paths {
		// A path that cannot be examined is treated as a file, so that reading it reports the error.
		if info, err := os.Stat(path); path == "-" || err != nil || !info.IsDir() {
			files = append(files, path)
			continue
		}

		found, err := yamlFilesBelow(path, map[string]bool{})
		if err != nil {
			return nil, err
		}
		if len(found) == 0 {
			return nil, fmt.Errorf("%s has no file that ends in .yaml or .yml", path)
		}
		files = append(files, found...)
	}
	return files, nil
}

// yamlFilesBelow returns the YAML files at or below path. It follows symbolic links and skips hidden names, because the
// files of a mounted ConfigMap are links into a hidden directory. visited holds the resolved paths seen so far, so that
// links cannot cause a loop or list a file twice.
func yamlFilesBelow(path string, visited map[string]bool) ([]string, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	if !info.IsDir() && !slices.Contains([]string{".yaml", ".yml"}, strings.ToLower(filepath.Ext(path))) {
		return nil, nil
	}

	target, err := filepath.Abs(path)
	if err != nil {
		return nil, err
	}
	target, err = filepath.EvalSymlinks(target)
	if err != nil || visited[target] {
		return nil, err
	}
	visited[target] = true

	if !info.IsDir() {
		return []string{path}, nil
	}

	entries, err := os.ReadDir(path)
	if err != nil {
		return nil, err
	}

	var files []string
	for _, entry := range entries {
		if strings.HasPrefix(entry.Name(), ".") {
			continue
		}
		below, err := yamlFilesBelow(filepath.Join(path, entry.Name()), visited)
		if err != nil {
			return nil, err
		}
		files = append(files, below...)
	}
	return files, nil
}
