package event

import (
	"slices"
	"strings"
)

// Clone returns a copy that shares no memory with e. A decoded event keeps its whole request alive, but its copy does not.
func (e *Event) Clone() Event {
	c := *e
	for _, text := range [...]*string{&c.ID, &c.Source, &c.Type, &c.Subject, &c.Time, &c.DataContentType, &c.DataSchema} {
		*text = strings.Clone(*text)
	}
	c.Data = slices.Clone(e.Data)

	c.Extensions = slices.Clone(e.Extensions)
	for i, x := range c.Extensions {
		c.Extensions[i].Name = strings.Clone(x.Name)
		c.Extensions[i].Value = strings.Clone(x.Value)
	}
	return c
}
