package fsm

import (
	"fmt"

	"penstock/fsm/command"
)

// Check returns an error if applying the command would permanently stop every node of this version. The
// leader calls it to keep such commands out of the log. It decodes only rare commands in full. A malformed
// body passes, because Apply rejects it in the same way on every node.
func Check(b []byte) error {
	kind, body, err := command.Split(b)
	if err != nil {
		return err
	}

	if request, ok := command.RequestBody(kind, body); ok {
		return checkRequestFormat(request)
	}

	switch kind {
	case command.KindCarry, command.KindFeature:
	default:
		return nil
	}

	c, err := command.Decode(b)
	if err != nil {
		return nil
	}
	switch c := c.(type) {
	case command.Carry: // a later version would accept a request that this one rejects, and states would diverge
		return checkRequestFormat(c.Body)
	case command.Feature:
		return checkFeature(c)
	}
	return nil
}

// CheckEntry calls Check for each command of an encoded entry. Malformed framing is also an error.
func CheckEntry(data []byte) error {
	entry, err := command.DecodeEntry(data)
	if err != nil {
		return err
	}

	for i, c := range entry.Commands {
		if err := Check(c); err != nil {
			return fmt.Errorf("command %d: %w", i, err)
		}
	}
	return nil
}

func checkRequestFormat(body []byte) error {
	if len(body) > 0 && body[0] != requestFormat {
		return fmt.Errorf("event batch version %d: %w", body[0], command.ErrUnknown)
	}
	return nil
}

func checkFeature(f command.Feature) error {
	if f.Level > FeatureLevel {
		return fmt.Errorf("feature level %d, this binary knows %d: %w", f.Level, FeatureLevel, command.ErrUnknown)
	}
	return nil
}
