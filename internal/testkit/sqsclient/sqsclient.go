// Package sqsclient is a thin SQS client for tests and benchmarks. Unlike an SDK it checks no parameter and retries no
// request. Amazon's own code signs for it.
package sqsclient

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
)

// The credentials of WriteTokens. All keys have the same secret. Token and AllRoles may do everything.
const (
	Secret   = "the-secret-of-every-test-key"
	Token    = "the-token-that-has-every-role"
	AllRoles = "everything"
)

// WriteTokens writes a token file into dir, and returns the value for auth.tokens. more has further access keys: their
// ids, which are also their names, and the rest of their entries.
func WriteTokens(dir string, more map[string]string) (string, error) {
	const all = `allow: [admin, operator, "producer:*", "consumer:*", "worker:*"]`
	secret, file := filepath.Join(dir, "secret"), filepath.Join(dir, "tokens.yaml")
	key := func(id, rest string) string {
		return fmt.Sprintf("  - {name: %s, access_key: {id: %[1]s, secret: \"${file:%s}\"}, %s}\n", id, secret, rest)
	}

	text := fmt.Sprintf("tokens:\n  - {name: root, hash: \"sha256:%x\", %s}\n", sha256.Sum256([]byte(Token)), all) + key(AllRoles, all)
	for id, rest := range more {
		text += key(id, rest)
	}

	return "${file:" + file + "}", errors.Join(os.WriteFile(secret, []byte(Secret), 0o600), os.WriteFile(file, []byte(text), 0o600))
}

// Client calls one node about one queue. It is safe for concurrent use.
type Client struct {
	HTTP            *http.Client
	URL, Queue, Key string
	Invocation      string // "" gives each request its own
}

// In holds the parameters of a request.
type In = map[string]any

// Out has the results of all actions.
type Out struct {
	MessageID, QueueURL, NextToken string
	QueueURLs                      []string
	Attributes, Tags               map[string]string
	Messages                       []Message
	Failed                         []struct{ ID, Code, Message string }

	TaskHandle                       string
	ApproximateNumberOfMessagesMoved int
	Results                          []MoveTask
}

// MoveTask is an entry of ListMessageMoveTasks.
type MoveTask struct {
	TaskHandle, Status, DestinationArn, FailureReason                                                 string
	ApproximateNumberOfMessagesMoved, ApproximateNumberOfMessagesToMove, MaxNumberOfMessagesPerSecond int
}

// ARN returns the ARN of the queue.
func (c Client) ARN() string { return "arn:aws:sqs:eu-west-1:000000000000:" + c.Queue }

// Message is a received message.
type Message struct {
	MessageID, ReceiptHandle, Body string
	Attributes                     map[string]string
	MessageAttributes              map[string]map[string]string
}

var signer = v4.NewSigner()

// Call performs an action, adding QueueUrl and QueueName to its parameters. If the request is rejected, the error begins
// with its code.
func (c Client) Call(ctx context.Context, action string, in In) (out Out, err error) {
	all := In{"QueueUrl": c.Queue, "QueueName": c.Queue}
	maps.Copy(all, in)
	body, _ := json.Marshal(all)
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, c.URL, bytes.NewReader(body))
	if err != nil {
		return out, err
	}

	r.Header = http.Header{
		"Content-Type":          {"application/x-amz-json-1.0"},
		"X-Amz-Target":          {"AmazonSQS." + action},
		"Amz-Sdk-Invocation-Id": {cmp.Or(c.Invocation, rand.Text())},
	}
	Sign(r, cmp.Or(c.Key, AllRoles), body, time.Now())

	response, err := c.HTTP.Do(r)
	if err != nil {
		return out, err
	}
	defer response.Body.Close()

	body, err = io.ReadAll(response.Body)
	if err != nil {
		return out, err
	}
	if response.StatusCode != http.StatusOK {
		return out, fmt.Errorf("%s %d: %s", response.Header.Get("X-Amzn-Query-Error"), response.StatusCode, body)
	}

	err = json.Unmarshal(body, &out)
	return out, err
}

// Sign signs a request with Secret.
func Sign(r *http.Request, key string, body []byte, at time.Time) {
	credentials := aws.Credentials{AccessKeyID: key, SecretAccessKey: Secret}
	_ = signer.SignHTTP(r.Context(), credentials, r, fmt.Sprintf("%x", sha256.Sum256(body)), "sqs", "eu-west-1", at) // fails only for a bad URL
}

// Each calls an action for one entry, or its batch form for more. It fails unless all succeed.
func (c Client) Each(ctx context.Context, action string, n int, entry func(i int) In) error {
	if n == 1 {
		_, err := c.Call(ctx, action, entry(0))
		return err
	}

	entries := make([]In, n)
	for i := range entries {
		entries[i] = entry(i)
		entries[i]["Id"] = fmt.Sprint(i)
	}

	out, err := c.Call(ctx, action+"Batch", In{"Entries": entries})
	if len(out.Failed) > 0 {
		return fmt.Errorf("%+v", out.Failed)
	}
	return err
}

// Delete acknowledges up to ten messages.
func (c Client) Delete(ctx context.Context, all ...Message) error {
	if len(all) == 0 {
		return nil
	}
	return c.Each(ctx, "DeleteMessage", len(all), func(i int) In { return In{"ReceiptHandle": all[i].ReceiptHandle} })
}
