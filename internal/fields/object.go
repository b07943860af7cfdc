package fields

import (
	"bytes"
	"encoding/json"

	"penstock/client/jsonscan"
	"penstock/event"
)

// linearMembers is the most members among which Object.Get searches linearly. A wider object gets an index.
const linearMembers = 32

// Object is a JSON object whose values are decoded when they are first used. It is not safe for concurrent use.
//
// One scan of the text finds the members of the object and of all objects below it, and each value is decoded at most once.
// So all calls together take time and memory in proportion to the text, however deep their paths are.
type Object struct {
	members []member
	// hasEscapedName means that the names cannot be compared as they are written.
	hasEscapedName bool

	byName  map[string]int // indexes into members; built by the first lookup that needs it
	decoded map[string]any // built by Map
}

type member struct {
	name []byte // with its quotes
	// text is the value as written. It is nil once value is set, which is from the start for an *Object.
	text  []byte
	value any
}

// Lazy is like Of, but it returns an *Object in place of a map. The Object refers to the event's data.
func Lazy(e *event.Event) (any, error) {
	text, err := JSON(e)
	if err != nil {
		return nil, err
	}

	scanner := jsonscan.Scanner{Text: text}
	if start := scanner.Space(0); start < len(text) && text[start] == '{' {
		if object, _ := scanObject(&scanner, start, event.MaxDepth); scanner.Err == nil {
			return object, nil
		}
	}

	// The text is not an object, or only encoding/json accepts it because it has invalid UTF-8.
	return decodeText(text)
}

// scanObject finds the members of the object that begins at start, and returns the index after it.
func scanObject(s *jsonscan.Scanner, start, depth int) (*Object, int) {
	o := &Object{}
	end := s.Object(start, depth, func(name, nameEnd, value int) (valueEnd int) {
		m := member{name: s.Text[name:nameEnd]}
		if value < len(s.Text) && s.Text[value] == '{' {
			m.value, valueEnd = scanObject(s, value, depth-1)
		} else {
			valueEnd = s.Value(value, depth-1)
			m.text = s.Text[value:valueEnd]
		}

		if o.members == nil {
			o.members = make([]member, 0, 4)
		}
		o.hasEscapedName = o.hasEscapedName || hasEscape(m.name)
		o.members = append(o.members, m)
		return valueEnd
	})
	return o, end
}

// Get returns the value of a member in the types of Of, except that an object is an *Object. If a name occurs twice, the
// last one counts, as in encoding/json.
func (o *Object) Get(name string) (value any, found bool) {
	i, found := o.find(name)
	if !found {
		return nil, false
	}
	return o.members[i].get(), true
}

// find returns the index of the member with the given name. If the name is repeated, the last member wins.
func (o *Object) find(name string) (index int, found bool) {
	if len(o.members) <= linearMembers && !o.hasEscapedName {
		for i := len(o.members) - 1; i >= 0; i-- {
			if quoted := o.members[i].name; string(quoted[1:len(quoted)-1]) == name {
				return i, true
			}
		}
		return 0, false
	}

	if o.byName == nil {
		o.byName = make(map[string]int, len(o.members))
		for i := range o.members {
			o.byName[unquote(o.members[i].name)] = i
		}
	}
	index, found = o.byName[name]
	return index, found
}

// Map returns the object as Of would. The result is shared, so callers must not change it.
func (o *Object) Map() map[string]any {
	if o.decoded == nil {
		o.decoded = make(map[string]any, len(o.members))
		for i := range o.members {
			m := &o.members[i]
			o.decoded[unquote(m.name)] = Expand(m.get())
		}
	}
	return o.decoded
}

// Expand returns the map of an *Object, and any other value unchanged.
func Expand(value any) any {
	if object, ok := value.(*Object); ok {
		return object.Map()
	}
	return value
}

func (m *member) get() any {
	if m.text != nil {
		m.value, _ = decodeValue(&jsonscan.Scanner{Text: m.text}, 0)
		m.text = nil
	}
	return m.value
}

// decodeValue decodes the value that begins at start, and returns the index after it. The text must be valid JSON.
func decodeValue(s *jsonscan.Scanner, start int) (value any, end int) {
	switch s.Text[start] {
	case '{':
		object := map[string]any{}
		end = s.Object(start, event.MaxDepth, func(name, nameEnd, at int) int {
			item, itemEnd := decodeValue(s, at)
			object[unquote(s.Text[name:nameEnd])] = item
			return itemEnd
		})
		return object, end

	case '[':
		list := []any{}
		end = s.Array(start, event.MaxDepth, func(at int) int {
			item, itemEnd := decodeValue(s, at)
			list = append(list, item)
			return itemEnd
		})
		return list, end
	}

	end = s.Value(start, 0)
	switch text := s.Text[start:end]; text[0] {
	case '"':
		return unquote(text), end
	case 't':
		return true, end
	case 'f':
		return false, end
	case 'n':
		return nil, end
	default:
		return json.Number(text), end
	}
}

func hasEscape(quoted []byte) bool { return bytes.IndexByte(quoted, '\\') >= 0 }

// unquote returns the value of a valid JSON string.
func unquote(quoted []byte) string { return string(jsonscan.Unquote(quoted)) }
