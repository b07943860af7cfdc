package specfile

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"

	yaml3 "go.yaml.in/yaml/v3"
)

// Format converts a channel from JSON to a file. It keeps the order of the keys, and also keys that only a newer
// version knows.
func Format(channel json.RawMessage) ([]byte, error) {
	root, err := fileOf(channel)
	if err != nil {
		return nil, err
	}
	return encode(root)
}

func fileOf(channel json.RawMessage) (*yaml3.Node, error) {
	root := new(yaml3.Node)
	if err := yaml3.Unmarshal(fmt.Appendf(nil, `{"channels": [%s]}`, channel), root); err != nil {
		return nil, fmt.Errorf("format channel: %w", err)
	}
	return root, nil
}

func encode(root *yaml3.Node) ([]byte, error) {
	blockStyle(root)

	var out bytes.Buffer
	e := yaml3.NewEncoder(&out)
	e.SetIndent(2)
	if err := errors.Join(e.Encode(root), e.Close()); err != nil {
		return nil, fmt.Errorf("format channel: %w", err)
	}
	return out.Bytes(), nil
}

// plainWord matches strings without YAML syntax. The encoder still quotes those that look like another type.
var plainWord = regexp.MustCompile(`^[\w/][\w/.-]*$`)

func blockStyle(n *yaml3.Node) {
	if n.Kind != yaml3.ScalarNode || plainWord.MatchString(n.Value) {
		n.Style = 0
	}
	for _, child := range n.Content {
		blockStyle(child)
	}
}
