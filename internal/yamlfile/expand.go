package yamlfile

import (
	"fmt"
	"slices"
	"strings"

	"go.yaml.in/yaml/v4"
)

// Aliases let a short file stand for a huge one, so these limits apply to the file with its aliases written out.
const (
	maxMemory = 128 << 20
	maxDepth  = 128
)

var limitMessage = fmt.Sprintf("the document needs more than %dMiB of memory or %d levels by here; "+
	"look for aliases that multiply or contain themselves", maxMemory>>20, maxDepth)

// The estimated memory, in bytes, of reading a file and converting it to JSON. A byte of text may take six bytes as a JSON
// escape, and is copied several times.
const (
	nodeCost      = 512
	textByteCost  = 32
	mergedKeyCost = 256
)

// expander writes out the aliases and merge keys of one file.
type expander struct {
	budget int // the bytes that are left of maxMemory
}

// expand returns a tree with the meaning of n that has no aliases and no merge keys. It leaves n unchanged.
func (e *expander) expand(n *yaml.Node, depth int) (*yaml.Node, error) {
	// The parser has already linked each alias to the nearest earlier anchor with its name.
	written := n
	if n.Kind == yaml.AliasNode {
		n = n.Alias
	}

	// An alias inside its own anchor ends at the limit on depth.
	e.budget -= nodeCost + textByteCost*len(n.Value)
	if e.budget < 0 || depth > maxDepth {
		return nil, errorAt(written, "%s", limitMessage)
	}

	if err := checkTag(n); err != nil {
		return nil, err
	}
	if n.Kind == yaml.ScalarNode {
		return n, checkSpaces(n)
	}

	expanded := *n
	expanded.Content = make([]*yaml.Node, len(n.Content))
	for i, child := range n.Content {
		var err error
		if expanded.Content[i], err = e.expand(child, depth+1); err != nil {
			return nil, err
		}
	}

	if n.Kind == yaml.MappingNode {
		if err := checkKeys(n, &expanded); err != nil {
			return nil, err
		}
		if err := e.merge(&expanded); err != nil {
			return nil, err
		}
	}
	return &expanded, nil
}

// jsonTags has the tags of JSON's types, and the kind of node that each of them belongs to.
var jsonTags = map[string]yaml.Kind{
	"!!map":   yaml.MappingNode,
	"!!seq":   yaml.SequenceNode,
	"!!str":   yaml.ScalarNode,
	"!!int":   yaml.ScalarNode,
	"!!float": yaml.ScalarNode,
	"!!bool":  yaml.ScalarNode,
	"!!null":  yaml.ScalarNode,
}

// checkTag rejects every tag except those of JSON's types. Ignoring one would turn "filter: !has(data.test)" into no
// filter at all, and "filter: ! has(data.test)" into its opposite.
func checkTag(n *yaml.Node) error {
	if n.Style&yaml.TaggedStyle == 0 && n.Tag != "!" {
		return nil
	}

	kind, ok := jsonTags[n.Tag]
	if !ok {
		return errorAt(n, "%s", tagMessage)
	}
	if kind != n.Kind || (kind == yaml.ScalarNode && n.Decode(new(any)) != nil) {
		return errorAt(n, "the value does not fit its tag %s", n.Tag)
	}
	return nil
}

// isMergeKey reports whether a key is << without quotes.
func isMergeKey(key *yaml.Node) bool { return key.Tag == "!!merge" }

// checkKeys rejects a mapping with a key that is repeated, or is not a scalar. The positions come from the mapping as it
// was written, because an expanded alias has the position of its anchor.
func checkKeys(written, expanded *yaml.Node) error {
	type identity struct {
		text    string
		isMerge bool
	}
	seen := map[identity]bool{}

	for i := 0; i < len(expanded.Content); i += 2 {
		key, value := expanded.Content[i], expanded.Content[i+1]
		id := identity{key.Value, isMergeKey(key)}

		switch at := written.Content[i]; {
		case key.Kind != yaml.ScalarNode:
			return errorAt(at, "want a plain key, not a map or a list%s", HowToQuote)
		case written.Style&yaml.FlowStyle != 0 && lacksSpaceAfterColon(key, value):
			return errorAt(at, "%s", colonHint)
		case seen[id] && id.isMerge:
			return errorAt(at, "the key << is given twice; write <<: [*a, *b] to merge several maps")
		case seen[id]:
			return errorAt(at, "%s is given twice", describeKey("the key", key, value))
		}
		seen[id] = true
	}
	return nil
}

// lacksSpaceAfterColon reports whether a pair in braces is written like {type:string}, which YAML reads as one key without
// a value. A schema would silently ignore that key.
func lacksSpaceAfterColon(key, value *yaml.Node) bool {
	return key.Style == 0 && strings.Contains(key.Value, ":") && IsNull(value) && value.Value == ""
}

// merge replaces a mapping's merge key, if it has one, with the keys that it stands for. The mapping's own keys win wherever
// they are written, and an earlier mapping in a list wins over a later one.
func (e *expander) merge(mapping *yaml.Node) error {
	sources, err := takeMergeSources(mapping)
	if err != nil || len(sources) == 0 {
		return err
	}

	present := map[string]bool{}
	for pair := range slices.Chunk(mapping.Content, 2) {
		present[pair[0].Value] = true
	}

	for _, source := range sources {
		for pair := range slices.Chunk(source.Content, 2) {
			// Nested merges copy the same keys at every level, so each copy is charged.
			e.budget -= mergedKeyCost
			if e.budget < 0 {
				return errorAt(mapping, "the document needs more than %dMiB of memory by here; merge fewer keys", maxMemory>>20)
			}

			if !present[pair[0].Value] {
				present[pair[0].Value] = true
				mapping.Content = append(mapping.Content, pair...)
			}
		}
	}
	return nil
}

// takeMergeSources removes the merge key from a mapping, and returns the mappings that it named.
func takeMergeSources(mapping *yaml.Node) ([]*yaml.Node, error) {
	for i := 0; i < len(mapping.Content); i += 2 {
		key, value := mapping.Content[i], mapping.Content[i+1]
		if !isMergeKey(key) {
			continue
		}

		sources := []*yaml.Node{value}
		if value.Kind == yaml.SequenceNode {
			sources = value.Content
		}
		if slices.ContainsFunc(sources, func(n *yaml.Node) bool { return n.Kind != yaml.MappingNode }) {
			return nil, errorAt(key, "only a map or a list of maps can be merged with <<")
		}

		mapping.Content = slices.Delete(mapping.Content, i, i+2)
		return sources, nil
	}
	return nil, nil
}
