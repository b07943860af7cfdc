package spec

import (
	"iter"
	"maps"
	"net/url"
	"slices"

	"penstock/internal/spec/schema"
)

const maxSchemaVersions = 64

// SchemaVersion returns the schema version for an event with this dataschema. "" stands for the unversioned Schema. A
// channel without Schemas ignores the attribute.
func (c *Channel) SchemaVersion(dataSchema string) string {
	if len(c.Schemas) == 0 {
		return ""
	}
	return dataSchema
}

// SchemaOf returns the schema of a version. The version "" is always known, but may have no schema.
func (c *Channel) SchemaOf(version string) (schema RawJSON, known bool) {
	if version == "" {
		return c.Schema, true
	}
	schema, known = c.Schemas[version]
	return schema, known
}

// AllSchemas yields the path and the text of the schema and of each version, in a fixed order.
func (c *Channel) AllSchemas() iter.Seq2[string, RawJSON] {
	return func(yield func(string, RawJSON) bool) {
		if len(c.Schema) > 0 && !yield("schema", c.Schema) {
			return
		}
		for _, version := range slices.Sorted(maps.Keys(c.Schemas)) {
			if !yield("schemas["+version+"]", c.Schemas[version]) {
				return
			}
		}
	}
}

// validateSchemas compiles the schema and all versions within one budget.
func (c *Channel) validateSchemas(p *problems) {
	b := schema.NewBudget()
	if len(c.Schema) > 0 {
		if _, err := schema.CompileWithin(c.Schema, b); err != nil {
			p.add("schema", "%v", err)
		}
	}

	if len(c.Schemas) > maxSchemaVersions {
		p.add("schemas", "%d, more than %d", len(c.Schemas), maxSchemaVersions)
		return
	}
	for _, version := range slices.Sorted(maps.Keys(c.Schemas)) {
		if b.Exceeded() {
			return
		}
		if u, err := url.Parse(version); err != nil || !u.IsAbs() || len(version) > maxText {
			p.add("schemas", "%.128q is not a dataschema; want an absolute URI such as urn:orders:2", version)
		} else if _, err := schema.CompileWithin(c.Schemas[version], b); err != nil {
			p.add("schemas["+version+"]", "%v", err)
		}
	}
}
