package diagnose

import (
	"fmt"
	"sync"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/internal/spec/schema"
)

// schemaFindings reports the schemas that the API would refuse today, because they refer to another file. They come from an
// earlier release, or from a restore.
func (v *view) schemaFindings() (all []apitype.Finding) {
	channels := v.deps.Machine.Channels()
	causes := v.misread.causes(channels)

	for _, c := range channels {
		cause := causes[specVersion{c.Index, c.Version}]
		if cause == "" {
			continue
		}

		all = append(all, schemaMisread.of(apitype.Warning, apitype.Finding{
			Title:       "A schema of " + c.Spec.Name + " refers to a file that it does not contain",
			Cause:       cause,
			Consequence: "That reference stands for the schema itself, so valid events may be rejected and invalid ones accepted.",
			Remedy:      "Correct the reference, and apply the channel again.",
			Command:     "penstock channel show " + c.Spec.Name,
			Channel:     c.Spec.Name,
		}))
	}
	return all
}

type specVersion struct{ channelIndex, version uint64 }

// misreadSchemas remembers the result for each channel's current spec, because the check may have to compile its schemas.
type misreadSchemas struct {
	mu   sync.Mutex
	last map[specVersion]string // replaced, but never changed
}

// causes returns what is wrong with the schemas of each channel, or "".
func (m *misreadSchemas) causes(channels []fsm.ChannelInfo) map[specVersion]string {
	m.mu.Lock()
	defer m.mu.Unlock()

	causes := map[specVersion]string{}
	for _, c := range channels {
		key := specVersion{c.Index, c.Version}
		cause, known := m.last[key]
		if !known {
			cause = misreadCause(c)
		}
		causes[key] = cause
	}

	m.last = causes
	return causes
}

func misreadCause(c fsm.ChannelInfo) string {
	for path, text := range c.Spec.AllSchemas() {
		if err := schema.Misread(text); err != nil {
			return fmt.Sprintf("In %s, %v.", path, err)
		}
	}
	return ""
}
