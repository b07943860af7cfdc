package sqs

import (
	"cmp"
	"context"
	"slices"
	"strings"
)

const maxListed = 1000

func (c *call) list(ctx context.Context) (any, error) {
	urls, next, err := c.page(ctx, func(q Queue) bool { return strings.HasPrefix(q.Name, c.QueueNamePrefix) })
	return struct {
		URLs      []string `json:"QueueUrls,omitempty" xml:"QueueUrl"`
		NextToken string   `json:",omitempty" xml:",omitempty"`
	}{urls, next}, err
}

func (c *call) listSources(ctx context.Context) (any, error) {
	urls, next, err := c.page(ctx, func(q Queue) bool { return q.Redrive == c.queue.Name })
	return struct {
		URLs      []string `json:"queueUrls" xml:"QueueUrl"` // the protocol has this one in lower case
		NextToken string   `json:",omitempty" xml:",omitempty"`
	}{urls, next}, err
}

// page returns the URLs of the matching queues by name. The token is the first name of the next page.
func (c *call) page(ctx context.Context, match func(Queue) bool) (urls []string, next string, err error) {
	if err := within("MaxResults", c.MaxResults, 1, maxListed); err != nil {
		return nil, "", err
	}

	all, err := c.engine.Queues(ctx)
	all = slices.DeleteFunc(all, func(q Queue) bool { return q.Name < c.NextToken || !match(q) })
	slices.SortFunc(all, func(a, b Queue) int { return strings.Compare(a.Name, b.Name) })

	if limit := *cmp.Or(c.MaxResults, new(maxListed)); len(all) > limit {
		next = all[limit].Name
		all = all[:limit]
	}

	urls = make([]string, len(all))
	for i, q := range all {
		urls[i] = c.url(q.Name)
	}
	return urls, next, err
}
