// Package sqs is the connector for Amazon SQS, as a source and as a sink.
package sqs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"path"
	"regexp"
	"strconv"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"penstock/connect/internal/awsconfig"
	"penstock/plugin"
)

const (
	// maxEntries is the limit of SQS for the messages in one request.
	maxEntries = 10
	// maxRequests limits the running requests of one batch.
	maxRequests = 8
)

// settings has the keys that source and sink share.
type settings struct {
	awsconfig.Settings
	QueueURL string `json:"queue_url"`
}

func (s settings) validate() error {
	if u, err := url.Parse(s.QueueURL); err != nil || u.Host == "" || len(u.Path) < 2 {
		return errors.New("queue_url must be a URL such as https://sqs.eu-west-1.amazonaws.com/123456789012/orders")
	}
	return s.Validate()
}

func (s settings) fifo() bool { return strings.HasSuffix(s.QueueURL, ".fifo") }

// amazonQueueURL matches the current, VPC and legacy forms of a queue URL at Amazon. One of its groups is the region,
// except in queue.amazonaws.com, which is in us-east-1.
var amazonQueueURL = regexp.MustCompile(
	`^https?://(?:(?:vpce-[a-z0-9-]+\.)?sqs(?:-fips)?\.([a-z0-9-]+)(?:\.vpce)?|(?:([a-z0-9-]+)\.)?queue)\.(?:amazonaws\.com(?:\.cn)?|api\.aws)[:/]`)

// checkRegion rejects a queue URL of another region. The SDK ignores the URL's host, so it would use the queue of the same
// name in the configured region.
func (s settings) checkRegion() error {
	match := amazonQueueURL.FindStringSubmatch(s.QueueURL)
	if match == nil {
		return nil
	}

	if region := cmp.Or(match[1], match[2], "us-east-1"); region != s.Region {
		return fmt.Errorf("queue_url is in the region %s, but region is %s", region, s.Region)
	}
	return nil
}

func (s settings) newClient(ctx context.Context) (client, error) {
	if err := s.checkRegion(); err != nil {
		return client{}, err
	}

	c, err := s.Load(ctx)
	if err != nil {
		return client{}, err
	}
	return client{sdk.NewFromConfig(c), s.QueueURL}, nil
}

// check logs in and inspects the queue. It adds a warning about the actions that it cannot test.
func (s settings) check(ctx context.Context, actions string) []*plugin.Finding {
	c, err := s.newClient(ctx)
	if err == nil {
		_, err = c.inspect(ctx)
	}

	findings := []*plugin.Finding{plugin.Checked("log in and inspect the queue", err)}
	if err != nil {
		return findings
	}
	return append(findings, plugin.Warning("permission for "+actions, errors.New("not tested, because that would change the queue")))
}

// client works with one queue.
type client struct {
	api *sdk.Client
	url string
}

// state has attributes of a queue.
type state struct {
	length  float64 // the approximate number of visible messages
	created string  // in seconds since 1970
}

func (c client) inspect(ctx context.Context) (state, error) {
	const length, created = types.QueueAttributeNameApproximateNumberOfMessages, types.QueueAttributeNameCreatedTimestamp
	out, err := c.api.GetQueueAttributes(ctx, &sdk.GetQueueAttributesInput{QueueUrl: &c.url, AttributeNames: []types.QueueAttributeName{length, created}})
	if err != nil {
		return state{}, c.describe("get the attributes of", err)
	}

	n, err := strconv.ParseFloat(out.Attributes[string(length)], 64)
	return state{n, out.Attributes[string(created)]}, err
}

// describe adds the queue's name to err, and classifies it.
func (c client) describe(action string, err error) error {
	status := 0
	if e, ok := errors.AsType[*awshttp.ResponseError](err); ok {
		status, err = e.HTTPStatusCode(), e.Err // the SDK puts a long request id before the reason
	}

	return awsconfig.Classify(status, fmt.Errorf("%s queue %s: %w", action, path.Base(c.url), err))
}

func entryError(e types.BatchResultErrorEntry) error {
	return plugin.WithCode(aws.ToString(e.Code), fmt.Errorf("%s: %s", aws.ToString(e.Code), aws.ToString(e.Message)))
}
