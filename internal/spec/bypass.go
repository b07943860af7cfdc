package spec

import (
	"fmt"
	"slices"
)

// The values of an emitter's keys.
const (
	KeysHashed = "hashed"
	KeysPlain  = "plain"
)

// WarningOriginalRedrive in accept_warnings lets a queue with a transform redrive to one that doesn't have the same.
const WarningOriginalRedrive = "original-redrive"

// emitterNamed returns nil if the channel has no such emitter.
func (c *Channel) emitterNamed(name string) *Emitter {
	if i := slices.IndexFunc(c.Emitters, func(e Emitter) bool { return e.Name == name }); i >= 0 {
		return &c.Emitters[i]
	}
	return nil
}

// InheritKeys keeps the hashed keys of the stored emitters where c doesn't mention them, because the file that created such an
// emitter usually doesn't either. It writes to the array of c.Emitters.
func (c *Channel) InheritKeys(stored *Channel) {
	for i := range c.Emitters {
		e := &c.Emitters[i]
		if old := stored.emitterNamed(e.Name); old != nil && old.Keys == KeysHashed && e.Keys == "" {
			e.Keys = KeysHashed
		}
	}
}

// keyFields lists the fields of the data that the channel copies into an event's order key.
func (c *Channel) keyFields() []string {
	if c.Inbound == nil || c.Inbound.Key.Field == "" {
		return c.KeyFrom
	}
	return append(slices.Clone(c.KeyFrom), c.Inbound.Key.Field)
}

// DefaultKeys hashes the keys of each new emitter whose transform they would bypass. It writes to the array of c.Emitters.
func (c *Channel) DefaultKeys(stored *Channel) {
	for i := range c.Emitters {
		e := &c.Emitters[i]
		if e.Keys == "" && e.Transform != "" && len(c.keyFields()) > 0 && stored.emitterNamed(e.Name) == nil {
			e.Keys = KeysHashed
		}
	}
}

// CheckKeysKept returns an error if an emitter of stored would start or stop hashing its keys.
func (c *Channel) CheckKeysKept(stored *Channel) error {
	for _, e := range c.Emitters {
		if old := stored.emitterNamed(e.Name); old != nil && (old.Keys == KeysHashed) != (e.Keys == KeysHashed) {
			return fmt.Errorf("%s.keys: is fixed when the emitter is created, because a destination that orders by key would let "+
				"later events overtake earlier ones; replace the emitter with a new one", joinPath("emitters", e.Name))
		}
	}
	return nil
}

// Bypass is a way in which a field that an emitter's transform leaves out can still reach a destination.
type Bypass struct {
	Channel, Emitter string
	// Redrive is the queue that gets the original event. If it is empty, the field is sent as the key.
	Redrive string
	// Settings has the values that decide which fields get out, so that a change of them gives another Bypass.
	Settings string
}

// Cause describes the bypass.
func (b Bypass) Cause() string {
	if b.Redrive == "" {
		return "the emitter has plain keys, so it sends the fields of key_from or inbound.key as partitionkey, whatever its transform leaves out"
	}
	return "the queue redrives the original event to " + b.Redrive + ", which does not have the same transform"
}

// Remedy says how to close or accept the bypass.
func (b Bypass) Remedy() string {
	if b.Redrive == "" {
		return "replace the emitter with a new one, which hashes its keys, or set keys: plain if the destination may see them"
	}
	return "give both queues the same transform, or add " + WarningOriginalRedrive + " to the accept_warnings of " + b.Emitter
}

// bypasses lists those that the spec does not ask for. queues has the queues of all channels, by name.
func (c *Channel) bypasses(queues map[string]*Emitter) (all []Bypass) {
	for _, e := range c.Emitters {
		if e.Transform == "" {
			continue
		}

		sendsKey := e.Webhook == nil || !e.Webhook.SendsPlainData()
		if len(c.keyFields()) > 0 && e.Keys == "" && sendsKey {
			all = append(all, Bypass{Channel: c.Name, Emitter: e.Name, Settings: fmt.Sprintf("%q %q", e.Transform, c.keyFields())})
		}

		if e.Queue == nil || e.Queue.Redrive == "" || e.Accepts(WarningOriginalRedrive) {
			continue
		}
		if target := queues[e.Queue.Redrive]; target != nil && target.Transform != e.Transform {
			settings := fmt.Sprintf("%q %q", e.Transform, target.Transform)
			all = append(all, Bypass{Channel: c.Name, Emitter: e.Name, Redrive: e.Queue.Redrive, Settings: settings})
		}
	}
	return all
}

// BypassesAmong lists the bypasses of a cluster with these channels.
func BypassesAmong(channels []*Channel) (all []Bypass) {
	queues := map[string]*Emitter{}
	for _, c := range channels {
		for i, e := range c.Emitters {
			if e.Queue != nil {
				queues[e.Queue.Name] = &c.Emitters[i]
			}
		}
	}

	for _, c := range channels {
		all = append(all, c.bypasses(queues)...)
	}
	return all
}
