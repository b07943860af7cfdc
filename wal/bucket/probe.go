package bucket

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
)

// probe tries every kind of request on an object of its own. A store that ignores conditions returns 200 and
// overwrites, so two processes would both write the log.
func (b *Bucket) probe(ctx context.Context) error {
	key := probePrefix + rand.Text()
	first, err := b.put(ctx, key, []byte("first"), Absent)
	if err != nil {
		return err
	}

	if err := errors.Join(b.probeConditions(ctx, key, first), b.delete(ctx, key)); err != nil {
		return err
	}

	return b.list(ctx, probePrefix, func([]Listed) error { return nil })
}

func (b *Bucket) probeConditions(ctx context.Context, key, first string) error {
	for _, step := range []struct {
		ifVersion string
		want      error
		otherwise string
	}{
		{Absent, ErrCondition, "it overwrote an object in spite of If-None-Match"},
		{first, nil, "it rejected If-Match with the current ETag"},
		{first, ErrCondition, "it overwrote an object in spite of If-Match with an old ETag"},
	} {
		_, err := b.put(ctx, key, []byte(rand.Text()), step.ifVersion)
		if err != nil && !errors.Is(err, ErrCondition) {
			return err
		}
		if !errors.Is(err, step.want) {
			return fmt.Errorf("%w: %s (docs/reference/bucket.md lists suitable stores)", ErrUnsuited, step.otherwise)
		}
	}

	// Without the permission to list, S3 returns 403 for a missing object. The end of the log could not be found.
	if _, _, err := b.get(ctx, key+"-missing"); !errors.Is(err, ErrNotFound) {
		return errors.Join(fmt.Errorf("%w: it did not return 404 for a missing object", ErrUnsuited), err)
	}
	return nil
}
