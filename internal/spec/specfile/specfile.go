// Package specfile converts between a channel as the API has it, in JSON, and the YAML file that people edit. It also
// finds the line of that file for each mistake that the parser or a node reports.
//
// The file has the form that "penstock channel apply" takes: a list under the key channels. Package spec parses it.
package specfile

import (
	"encoding/json"
	"fmt"

	"penstock/internal/spec"
)

// ToJSON converts a file with one channel to the body of a PUT. It validates all but the filters, which only a node or
// package expr can compile. REDACTED stays as it is. Pass the text of an error to Mistakes.
//
// No variable has a value here, so $(NAME) is a mistake, as it is for the command line without --var.
//
// A hostile file can take 550 bytes of memory for each of its bytes, or 128 MiB through its aliases, and a few seconds of one
// core. So a server must limit the file's size and the number of concurrent calls, also of Mistakes and Format.
func ToJSON(file []byte) (name string, body json.RawMessage, err error) {
	file, err = Variables(nil).Expand(file)
	if err != nil {
		return "", nil, fmt.Errorf("parse channels: %w", err)
	}

	channels, err := spec.ParseYAML(file)
	if err != nil {
		return "", nil, err
	}
	if len(channels) != 1 {
		return "", nil, fmt.Errorf("the file has %d channels, want one", len(channels))
	}

	// Validate here, because JSON would hide some mistakes, such as an empty list of types.
	c := &channels[0]
	if err := c.ValidateEdit(); err != nil {
		return c.Name, nil, err
	}
	return c.Name, c.Canonical(), nil
}
