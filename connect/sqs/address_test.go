package sqs

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/connect/internal/suite"
	"penstock/plugin"
)

// The SDK addresses the configured region, where a queue of the same name would silently take the place of the intended one.
func TestAQueueURLOfAnotherRegionIsRejected(t *testing.T) {
	in := func(host string) *plugin.Instance {
		return suite.Instance(t, suite.Map{"region": "eu-west-1", "queue_url": "https://" + host + "/123456789012/orders"})
	}

	for _, host := range []string{
		"sqs.us-east-2.amazonaws.com", "sqs-fips.us-east-2.amazonaws.com", "sqs.us-east-2.api.aws", "us-east-2.queue.amazonaws.com",
		"vpce-0a1b-2c3d.sqs.us-east-2.vpce.amazonaws.com",
	} {
		_, err := Sink{}.Open(t.Context(), in(host))
		require.ErrorContains(t, err, "queue_url is in the region us-east-2, but region is eu-west-1", host)

		_, err = Source{}.Open(t.Context(), &plugin.OpenSourceRequest{Instance: in(host)})
		require.ErrorContains(t, err, "queue_url is in the region us-east-2, but region is eu-west-1", host)
	}

	_, err := Sink{}.Open(t.Context(), in("queue.amazonaws.com"))
	require.ErrorContains(t, err, "queue_url is in the region us-east-1, but region is eu-west-1")

	for _, host := range []string{"sqs.eu-west-1.amazonaws.com", "eu-west-1.queue.amazonaws.com", "sqs.internal.example.com:9324"} {
		suite.OpenSink(t, Sink{}, in(host))
	}
}
