package spec

import (
	"encoding/json"

	"github.com/goccy/go-yaml"
	"github.com/goccy/go-yaml/ast"
	yaml3 "go.yaml.in/yaml/v3"
)

// UnmarshalYAML converts the node to JSON. It uses a second YAML library, because the main one turns numbers
// such as 1e3 or 2^64 into strings, which would change the meaning of a schema.
func (r *RawJSON) UnmarshalYAML(n ast.Node) error {
	*r = nil
	if n.Type() == ast.NullType {
		return nil
	}

	b, err := jsonOf(n.String() + "\n")
	if err != nil {
		return &yaml.SyntaxError{Message: "cannot be converted to JSON: " + err.Error(), Token: n.GetToken()}
	}
	return r.UnmarshalJSON(b)
}

func jsonOf(text string) ([]byte, error) {
	var root yaml3.Node
	if err := yaml3.Unmarshal([]byte(text), &root); err != nil {
		return nil, err
	}
	keepDatesAsText(&root)

	var v any
	if err := root.Decode(&v); err != nil {
		return nil, err
	}
	return json.Marshal(v)
}

// keepDatesAsText retags timestamps as strings. JSON has no dates, and the library would otherwise add a time of day to
// 2020-01-01.
func keepDatesAsText(n *yaml3.Node) {
	if n.Tag == "!!timestamp" {
		n.Tag = "!!str"
	}
	for _, c := range n.Content { // an alias is not followed
		keepDatesAsText(c)
	}
}
