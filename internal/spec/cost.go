package spec

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	yaml3 "go.yaml.in/yaml/v3"
)

// A short document can take gigabytes to parse, because the main YAML library expands aliases and copies a node's whole
// path into the node. The memory is therefore estimated first, with a library that does neither.
const (
	nodeCost = 512
	// fileCost is for a file of channels. hintCost is for a spec from the network, parsed again only to explain an error.
	fileCost     = 128 << 20
	hintCost     = 4 << 20
	maxYAMLDepth = 128
)

// budget is the memory that some work may still take, in bytes.
type budget struct{ left int }

// spend charges cost, and reports whether it fits. Once a cost has not fitted, all later calls fail too.
func (b *budget) spend(cost int) bool {
	b.left -= cost
	return b.left >= 0
}

// checkYAMLCost returns an error if the main YAML library may need more than limit bytes to parse the text.
//
// sure is false after a syntax error, which the main library may accept or explain better. In that case the estimate
// uses the longest line as the length of a path.
func checkYAMLCost(text []byte, limit int) (sure bool, err error) {
	b := &budget{limit}
	d := yaml3.NewDecoder(bytes.NewReader(text))
	for {
		var root yaml3.Node
		switch err := d.Decode(&root); {
		case errors.Is(err, io.EOF):
			return true, nil
		case err != nil && longestLine(text) > 2*limit/len(text):
			return false, err
		case err != nil:
			return false, nil
		}

		if at := b.spendYAML(&root, 0, 0); at != nil {
			return true, fmt.Errorf("%d:%d: the document needs more than %v of memory or %d levels by here; look for long keys, and for aliases that multiply or contain themselves",
				at.Line, at.Column, Size(limit), maxYAMLDepth)
		}
	}
}

func longestLine(text []byte) (n int) {
	for line := range bytes.Lines(text) {
		n = max(n, len(line))
	}
	return n
}

// spendYAML charges n and all below it, and returns the node that did not fit, or nil. path is the length of n's path.
func (b *budget) spendYAML(n *yaml3.Node, path, depth int) *yaml3.Node {
	if !b.spend(nodeCost+2*path+len(n.Value)) || depth > maxYAMLDepth {
		return n
	}
	if n.Alias != nil && b.spendYAML(n.Alias, path, depth+1) != nil {
		return n
	}

	for i, child := range n.Content {
		step := len("[000]")
		if n.Kind == yaml3.MappingNode && i%2 == 1 {
			step += len(n.Content[i-1].Value)
		}
		if at := b.spendYAML(child, path+step, depth+1); at != nil {
			return at
		}
	}
	return nil
}

// checkLists rejects a spec with too many emitters or sources before they are decoded, because each "{}," takes a kilobyte
// of memory.
func checkLists(text []byte) error {
	var lists struct{ Emitters, Sources []struct{} }
	_ = json.Unmarshal(text, &lists) // the real decoder reports other mistakes
	switch {
	case len(lists.Emitters) > MaxEmitters:
		return fmt.Errorf("emitters: %d, more than %d", len(lists.Emitters), MaxEmitters)
	case len(lists.Sources) > MaxSources:
		return fmt.Errorf("sources: %d, more than %d", len(lists.Sources), MaxSources)
	}
	return nil
}
