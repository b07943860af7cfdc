package webhook

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
	"penstock/internal/testkit/bubble"
)

func TestAnErrorOfAWSIsClassifiedByItsCode(t *testing.T) {
	const auth, limited, permanent = delivery.ClassAuth, delivery.ClassRateLimited, delivery.ClassPermanent
	long := strings.Repeat("x", 2*drainedBytes)

	for name, test := range map[string]struct {
		status          int
		errorType, body string
		want            delivery.Class
	}{
		"an unknown key":          {400, "", `{"__type":"com.amazon.coral.service#UnrecognizedClientException"}`, auth},
		"a wrong secret":          {400, "", `{"__type":"InvalidSignatureException","message":"` + long + `"}`, auth},
		"a missing permission":    {400, "", `{"Message":"no","detail":{"__type":"x"},"__type":"AccessDeniedException"}`, auth},
		"a code in the header":    {400, "ExpiredTokenException:http://internal.amazon.com/coral/", "", auth},
		"a code of S3":            {400, "", `<?xml version="1.0" encoding="UTF-8"?><Error><Code>InvalidToken</Code><Message>` + long, auth},
		"a 403 without a code":    {403, "", "", auth},
		"DynamoDB's throttling":   {400, "", `{"__type":"com.amazonaws.dynamodb.v20120810#ProvisionedThroughputExceededException"}`, limited},
		"an account's limit":      {400, "RequestLimitExceeded", "{}", limited},
		"throttling by KMS":       {400, "", `{"__type":"KMSThrottlingException"}`, limited},
		"SQS's 403":               {403, "", `{"__type":"com.amazonaws.sqs#RequestThrottled"}`, limited},
		"SNS's throttling":        {400, "", `<ErrorResponse><Error><Type>Sender</Type><Code>Throttling</Code></Error></ErrorResponse>`, limited},
		"EC2's throttling":        {503, "", `<Response><Errors><Error><Code>RequestLimitExceeded</Code></Error></Errors></Response>`, limited},
		"S3's throttling":         {503, "", `<Error><Code>SlowDown</Code></Error>`, limited},
		"S3's timeout":            {400, "", `<Error><Code>RequestTimeout</Code></Error>`, delivery.ClassTransient},
		"a member named code":     {400, "", `{"message":"slow down","code":"ThrottlingException"}`, limited},
		"a member named Code":     {400, "", `{"Code":"ExpiredTokenException","Message":"` + long + `"}`, auth},
		"a code beside the type":  {400, "", `{"code":"Throttled","__type":"ValidationException"}`, permanent},
		"a code that is a number": {400, "", `{"code":{"n":7},"Code":400,"__type":"ThrottlingException"}`, limited},
		"an invalid event":        {400, "", `{"__type":"ValidationException","message":"\"__type\":\"ThrottlingException\""}`, permanent},
		"an echoed event":         {400, "", `{"event":{"__type":"AccessDeniedException"}}`, permanent},
		"text before a tag":       {400, "", `bad input <Error><Code>ExpiredToken</Code></Error>`, permanent},
		"a success":               {200, "", `{"__type":"ThrottlingException"}`, delivery.ClassNone},
	} {
		// The second expression decides nothing, but makes the sink read the whole body.
		for _, classify := range []string{"", `response.status == 418 && response.body.done ? "success" : null`} {
			bubble.Run(t, name, func(t *testing.T) {
				sts, api := newReceiver(t), newReceiver(t)
				sts.respond(issueKeys)
				api.respond(func(w http.ResponseWriter, _ *http.Request) {
					w.Header().Set("x-amzn-ErrorType", test.errorType)
					w.WriteHeader(test.status)
					_, _ = io.WriteString(w, test.body)
				})
				s := newSink(t, api.URL, withRole(sts.URL), func(c *Config) { c.Webhook.Classify = classify })

				require.Equal(t, test.want, deliverOne(t, s).Class)

				deliverOne(t, s)
				require.Equal(t, test.want == auth, len(sts.all()) == 2, "only rejected keys are fetched again")
			})
		}
	}
}

func TestClassifyOverridesTheThrottlingOfAWSButNotItsRejectionOfAKey(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		sts, api := newReceiver(t), newReceiver(t)
		sts.respond(issueKeys)
		s := newSink(t, api.URL, withRole(sts.URL), func(c *Config) { c.Webhook.Classify = `"transient"` })

		api.respond(respondJSON(400, `{"__type":"ThrottlingException"}`))
		require.Equal(t, delivery.ClassTransient, deliverOne(t, s).Class)

		api.respond(respondJSON(400, `{"__type":"ExpiredTokenException"}`))
		require.Equal(t, delivery.ClassAuth, deliverOne(t, s).Class)
	})
}
