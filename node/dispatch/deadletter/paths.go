package deadletter

import (
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/untrusted"
)

// PathHider removes the path of a webhook's present URL from stored responses, in which 0.3.0 has left it. It serves one request.
type PathHider struct {
	machine   *fsm.Machine
	scrubbers map[delivery.EmitterRef]*untrusted.Scrubber
}

// NewPathHider returns a PathHider that is not safe for concurrent use.
func NewPathHider(m *fsm.Machine) PathHider {
	return PathHider{machine: m, scrubbers: map[delivery.EmitterRef]*untrusted.Scrubber{}}
}

// Hide returns a response to the emitter without its path.
func (h PathHider) Hide(ref delivery.EmitterRef, response untrusted.Text) untrusted.Text {
	if response.Len() == 0 {
		return response
	}

	s := h.scrubbers[ref]
	if s == nil {
		s = &untrusted.Scrubber{}
		if e, _ := h.machine.Emitter(ref); e.Spec.Webhook != nil {
			s.AddURL(untrusted.Redacted, e.Spec.Webhook.URL)
		}
		h.scrubbers[ref] = s
	}
	return untrusted.Stored([]byte(s.Replace(string(response.Bytes()))))
}
