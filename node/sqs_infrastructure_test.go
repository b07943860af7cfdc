package node

import (
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/sqsclient"
)

const arnPrefix = "arn:aws:sqs:eu-west-1:000000000000:"

func withAttribute(name, value string) params { return params{"Attributes": params{name: value}} }

func allowOnly(source string) params {
	return withAttribute("RedriveAllowPolicy", `{"redrivePermission":"byQueue","sourceQueueArns":["`+arnPrefix+source+`"]}`)
}

func TestARedriveNeedsThePermissionOfItsTarget(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		const denied = "does not allow a redrive"
		dead, listed, other := q.on("dead"), q.on("listed"), q.on("other")
		redrive := withAttribute("RedrivePolicy", `{"deadLetterTargetArn":"`+arnPrefix+`dead","maxReceiveCount":1}`)
		q.declare("", `"queue":{"redrive":"dead"},"retry":{"max_attempts":1}`) // before the target exists
		dead.must("CreateQueue", allowOnly("listed"))
		listed.must("CreateQueue", redrive)
		other.rejects("InvalidParameterValue", "CreateQueue", redrive)
		other.must("CreateQueue", nil)
		other.rejects(denied, "SetQueueAttributes", redrive)
		_, text := q.nodes[0].request("PUT", "/v1/channels/d", "application/json",
			strings.NewReader(`{"semantics":"at-least-once","order":"none","emitters":[{"name":"d","kind":"queue","queue":{"redrive":"dead"}}]}`))
		require.Contains(t, text, denied)

		for _, source := range []queues{q, listed} {
			source.send(source.Queue)
			source.gets(0, source.Queue)
		}
		time.Sleep(2 * time.Second)
		dead.gets(60, "listed")
		require.EqualValues(t, 1, q.ledger("c")[0].Dead)

		dead.must("SetQueueAttributes", withAttribute("RedriveAllowPolicy", `{"redrivePermission":"denyAll"}`))
		listed.must("SetQueueAttributes", withAttribute("VisibilityTimeout", "9")) // its old redrive does not block this
		other.rejects(denied, "SetQueueAttributes", redrive)
		dead.must("SetQueueAttributes", withAttribute("RedriveAllowPolicy", ""))
		other.must("SetQueueAttributes", redrive)

		for _, invalid := range []string{
			`{`, `{}`, `{"redrivePermission":"byQueue"}`, `{"redrivePermission":"byQueue","sourceQueueArns":["listed"]}`,
			`{"redrivePermission":"denyAll","sourceQueueArns":["arn:a"]}`,
		} {
			dead.rejects("InvalidAttributeValue", "SetQueueAttributes", withAttribute("RedriveAllowPolicy", invalid))
		}
	})
}

func TestAttributesWithoutEffectReadBackAsSet(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		read := func() map[string]string {
			return q.must("GetQueueAttributes", params{"AttributeNames": []string{"All"}}).Attributes
		}

		q.must("CreateQueue", nil)
		require.Equal(t, "false", read()["SqsManagedSseEnabled"])
		require.NotContains(t, read(), "KmsMasterKeyId")
		require.NotContains(t, read(), "KmsDataKeyReusePeriodSeconds")

		for name, value := range map[string]string{
			"KmsDataKeyReusePeriodSeconds": "300", "Policy": `{ "Statement": [] }`,
		} {
			q.must("SetQueueAttributes", withAttribute(name, value))
			require.Equal(t, value, read()[name])
		}
	})
}

func TestGetCallerIdentityIsTheOnlyActionForASignatureOfSTS(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		post := func(service, secret, action string) string {
			body := "Action=" + action + "&Version=2011-06-15"
			r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, q.URL, strings.NewReader(body))
			require.NoError(t, err)
			key, sum := aws.Credentials{AccessKeyID: "consumer", SecretAccessKey: secret}, fmt.Sprintf("%x", sha256.Sum256([]byte(body)))
			require.NoError(t, v4.NewSigner().SignHTTP(t.Context(), key, r, sum, service, "eu-west-1", time.Now()))
			response, err := q.HTTP.Do(r)
			require.NoError(t, err)
			defer response.Body.Close()
			text, err := io.ReadAll(response.Body)
			require.NoError(t, err)
			return string(text)
		}

		require.Contains(t, post("sts", sqsclient.Secret, "GetCallerIdentity"), `"https://sts.amazonaws.com/doc/2011-06-15/"><GetCallerIdentityResult>`+
			"<Arn>arn:aws:iam::000000000000:user/consumer</Arn><UserId>consumer</UserId><Account>000000000000</Account>")

		require.Contains(t, post("sts", "wrong", "GetCallerIdentity"), "SignatureDoesNotMatch")
		require.Contains(t, post("sts", sqsclient.Secret, "ListQueues"), "scoped to the service sts")
		require.Contains(t, post("s3", sqsclient.Secret, "GetCallerIdentity"), "IncompleteSignature")
	})
}
