package sqs

import (
	"bytes"
	"context"
	"encoding/json"
	"encoding/xml"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/internal/spec"
)

// echo has every queue but "new", and offers all that was sent. It checks what a real engine relies on.
type echo struct {
	t    *testing.T
	sent []Leased
}

func (*echo) StartMove(context.Context, Queue, string, time.Duration) (string, error) {
	return "task", nil
}

func (*echo) MovesOf(Queue) []Move {
	return []Move{{Handle: "task", Status: MoveRunning, Destination: "to", Interval: time.Second}}
}

func (*echo) CancelMove(context.Context, string) (uint64, error) { return 1, nil }

func (*echo) IDKey(Queue) event.IDKey { return event.IDKey{} }

func (*echo) Queue(_ context.Context, name string, _ Use) (Queue, error) {
	if strings.HasPrefix(name, "new") {
		return Queue{}, NoQueue.Errorf("none")
	}
	q := newQueue(name).draft()
	q.Channel.ApplyDefaults()
	return q, nil
}

func (*echo) Queues(context.Context) ([]Queue, error) {
	return []Queue{newQueue("b"), newQueue("a")}, nil
}
func (*echo) EnforcesRetention() bool                      { return true }
func (*echo) Delete(context.Context, Queue) error          { return nil }
func (*echo) Purge(context.Context, Queue) error           { return nil }
func (*echo) Count(context.Context, Queue) (Counts, error) { return Counts{}, nil }

func (e *echo) Put(_ context.Context, c *spec.Channel, _ uint64, _ bool) error {
	stored, err := spec.ParseJSON(c.Canonical())
	require.NoError(e.t, err)
	require.NoError(e.t, stored.Validate())
	return nil
}

func (e *echo) Send(_ context.Context, q Queue, convert Converter) ([]Sent, error) {
	events, _ := convert(q)
	for _, one := range events {
		_, err := event.ParseStructured(one.AppendStructured(nil)) // as a dead letter
		require.NoError(e.t, err)
		stored, err := event.DecodeRecord(one.AppendRecord(nil))
		require.NoError(e.t, err)
		e.sent = append(e.sent, Leased{Event: &stored})
	}
	return make([]Sent, len(events)), nil
}

func (e *echo) Receive(_ context.Context, _ Queue, most int, lease *time.Duration, wait time.Duration) ([]Leased, error) {
	require.True(e.t, most >= 1 && most <= 10, "most is out of range: %v", most)
	require.True(e.t, lease == nil || (*lease >= 0 && *lease <= spec.MaxLease), "lease is out of range: %v", lease)
	require.True(e.t, wait >= 0 && wait <= spec.MaxWait, "wait is out of range: %v", wait)
	return e.sent, nil
}

func (*echo) Settle(_ context.Context, _ Queue, all []Settlement) ([]error, error) {
	return make([]error, len(all)), nil
}

func post(target string) *http.Request {
	r := &http.Request{Method: http.MethodPost, URL: &url.URL{Path: "/0/q"}, Header: http.Header{}}
	if target != "" {
		r.Header.Set(targetHeader, "AmazonSQS."+target)
	}
	return r
}

// serve speaks Query if target is empty. It wants a well-formed response, and no fault of the server.
func (e *echo) serve(target, body string, out any) (status int) {
	var a Response
	q, err := Decode(post(target), []byte(body))
	if a.Err = err; err == nil {
		q.Caller, a.Action = "test", q.Action
		a.Result, a.Err = q.Do(e.t.Context(), e)
	}
	var text bytes.Buffer
	Encode(&text, http.Header{}, post(target), a)
	status = a.Status()
	require.Less(e.t, status, 500, text.String())
	if target == "" {
		require.NoError(e.t, xml.Unmarshal(text.Bytes(), out), text.String())
	} else {
		require.NoError(e.t, json.Unmarshal(text.Bytes(), out))
	}
	return status
}

// twins are the same requests in both dialects.
var twins = []struct{ action, json, query string }{
	{"SendMessageBatch", `{"Entries":[{"Id":"a","MessageBody":"\ud83d\ude00 \\ud800","DelaySeconds":1},{"Id":"b","MessageBody":"b","MessageAttributes":{"k":{"DataType":"Binary","BinaryValue":"AA=="}}}]}`,
		strings.ReplaceAll("#10.Id=b&#10.MessageBody=b&#2.Id=a&#2.MessageBody=😀+%5Cud800&#2.DelaySeconds=1&#10.MessageAttribute.1.Name=k"+
			"&#10.MessageAttribute.1.Value.DataType=Binary&#10.MessageAttribute.1.Value.BinaryValue=AA%3D%3D", "#", "SendMessageBatchRequestEntry.")},
	{"SendMessage", `{"QueueUrl":"q.fifo","MessageBody":"{}","MessageGroupId":"g","MessageDeduplicationId":"d"}`, "QueueUrl=q.fifo&MessageBody={}&MessageGroupId=g&MessageDeduplicationId=d"},
	{"CreateQueue", `{"QueueName":"newQ","Attributes":{"RedrivePolicy":"{\"deadLetterTargetArn\":\"arn:a\",\"maxReceiveCount\":2}"},"tags":{"k":""}}`,
		`QueueName=newQ&Attribute.Name=RedrivePolicy&Attribute.Value={"deadLetterTargetArn":"arn:a","maxReceiveCount":2}&Tag.1.Key=k&Tag.1.Value=`},
	{"ReceiveMessage", `{"AttributeNames":["All"],"MaxNumberOfMessages":2,"VisibilityTimeout":0}`, "AttributeName.1=All&MaxNumberOfMessages=2&VisibilityTimeout=0&MessageAttributeName="},
	{"ChangeMessageVisibility", `{"ReceiptHandle":"h","VisibilityTimeout":5}`, "ReceiptHandle=h&VisibilityTimeout=5"},
	{"GetQueueAttributes", `{"AttributeNames":["All"]}`, "AttributeName.1=All"},
	{"UntagQueue", `{"TagKeys":["a","b"]}`, "TagKey.1=a&TagKey.2=b"},
	{"ListQueues", `{"MaxResults":1}`, "MaxResults=1"},
}

func TestBothDialectsGiveTheSameRequest(t *testing.T) {
	for _, c := range twins {
		fromJSON, err := Decode(post(c.action), []byte(c.json))
		require.NoError(t, err)
		fromQuery, err := Decode(post(""), []byte("Action="+c.action+"&"+c.query))
		require.NoError(t, err)
		require.Equal(t, fromJSON, fromQuery)
		require.Equal(t, http.StatusOK, (&echo{t: t}).serve(c.action, c.json, &struct{}{}), c.action)
	}
}

func TestAValueThatIsNotBase64IsNamedAsSuch(t *testing.T) {
	body := `{"MessageBody":"b","MessageAttributes":{"k":{"DataType":"Binary","BinaryValue":"!!"}}}`

	_, err := Decode(post("SendMessage"), []byte(body))

	require.ErrorContains(t, err, "BinaryValue: illegal base64")
}

func FuzzAnyJSONGetsAWellFormedResponse(f *testing.F) {
	for _, c := range twins {
		f.Add(c.action, c.json)
	}
	f.Fuzz(func(t *testing.T, action, body string) { (&echo{t: t}).serve(action, body, &struct{}{}) })
}

func FuzzAnyQueryGetsAWellFormedResponse(f *testing.F) {
	for _, c := range twins {
		f.Add("Action=" + c.action + "&" + c.query)
	}
	f.Fuzz(func(t *testing.T, body string) { (&echo{t: t}).serve("", body, &struct{}{}) })
}

func FuzzAMessageComesBackByteForByte(f *testing.F) {
	f.Add(" {\"a\":\r\n1} ", "A.b", "<\u0085\n")
	f.Add("\uFFFD]]>\n", "a", strings.Repeat("x", 5000))
	f.Fuzz(func(t *testing.T, body, name, value string) {
		e, form := &echo{t: t}, url.Values{
			"Action": {"SendMessage"}, "MessageBody": {body},
			"MessageAttribute.1.Name": {name}, "MessageAttribute.1.Value.DataType": {"String"}, "MessageAttribute.1.Value.StringValue": {value},
		}
		if e.serve("", form.Encode(), &struct{}{}) != http.StatusOK {
			require.True(t, body == "" || value == "" || forbiddenAt(body+" "+value) >= 0 || (name != "a" && name != "A.b"))
			return
		}
		var out struct {
			Messages []struct {
				Body              string
				MessageAttributes messageAttributes
			}
			Body  string `xml:"ReceiveMessageResult>Message>Body"`
			Value string `xml:"ReceiveMessageResult>Message>MessageAttribute>Value>StringValue"`
		}
		e.serve("", "Action=ReceiveMessage&MessageAttributeName.1=All", &out)
		e.serve("ReceiveMessage", `{"MessageAttributeNames":[".*"]}`, &out)
		m := out.Messages[0]
		require.Equal(t, body, out.Body)
		require.Equal(t, body, m.Body)
		require.Equal(t, value, out.Value)
		require.Equal(t, value, m.MessageAttributes[name].StringValue)
	})
}

func TestTheDigestOfAttributesIsThatOfSQS(t *testing.T) {
	require.Equal(t, "ae7155c6026991b6d54b11589678bf9c", messageAttributes{"Foo": {DataType: "String", StringValue: "Bar"}}.digest())
}

func TestAJSONBodyHasFieldsWhateverItsAttributesAre(t *testing.T) {
	const body = `{"at":"2030-01-01T00:00:00Z"}`
	for _, value := range []string{"short", strings.Repeat("x", 5000), "\u0085\uFDD0"} {
		attributes := messageAttributes{"a": {DataType: "String", StringValue: value}}
		sent := event.Event{ID: "i", Source: "s", Type: "t"}
		sent.SetOwn(event.ExtensionSender, "caller")
		pack(&sent, []byte(body), attributes)

		// The command line reads events in this form.
		e, err := event.ParseStructured(sent.AppendStructured(nil))
		require.NoError(t, err)
		require.Equal(t, event.DataJSON, e.DataKind)

		gotBody, gotAttributes := unpack(&Leased{Event: &e, Form: spec.BodyData})
		require.Equal(t, body, string(gotBody))
		require.Equal(t, attributes, gotAttributes)
	}
}

func TestDataThatABodyCannotHoldArrivesAsAWholeEvent(t *testing.T) {
	for data, kind := range map[string]event.DataKind{"\xff": event.DataBinary, "\x01\uFFFF": event.DataText} {
		body := bodyOf(event.Event{ID: "i", Source: "s", Type: "t", DataContentType: "text/plain", Data: []byte(data), DataKind: kind}, spec.BodyData)
		require.Negative(t, forbiddenAt(string(body)))
		e, err := event.ParseStructured(body)
		require.NoError(t, err)
		require.Equal(t, data, string(e.Data))
	}
}

func TestABodyIsTheSameAfterItWasEscapedInPieces(t *testing.T) {
	e := &echo{t: t}
	var want []string

	for shift := range 4 {
		body := strings.Repeat("a", shift) + strings.Repeat("\U0001F600", bodyPiece/2) + strings.Repeat("\"\\\r\n<\u2028", bodyPiece)
		require.Equal(t, http.StatusOK, e.serve("", url.Values{"Action": {"SendMessage"}, "MessageBody": {body}}.Encode(), &struct{}{}))
		want = append(want, body)
	}

	var out struct {
		Messages []struct{ Body string }
		InXML    []string `xml:"ReceiveMessageResult>Message>Body"`
	}
	e.serve("", "Action=ReceiveMessage", &out)
	e.serve("ReceiveMessage", "{}", &out)

	require.Len(t, out.Messages, len(want))
	for i, body := range want {
		require.True(t, out.InXML[i] == body, "message %d", i)
		require.True(t, out.Messages[i].Body == body, "message %d", i)
	}
}

func TestDecodeTakesTheMarkOfARetryFromTheHeaderOfEachSDK(t *testing.T) {
	for _, header := range []string{"amz-sdk-invocation-id", "aws-sdk-invocation-id"} {
		r := httptest.NewRequest(http.MethodPost, "/", nil)
		r.Header.Set("X-Amz-Target", "AmazonSQS.SendMessage")
		r.Header.Set(header, "mark")
		q, err := Decode(r, []byte("{}"))
		require.NoError(t, err)
		require.Equal(t, "mark", q.invocation, header)
	}
}

// routineDirectory notes whether the latest change was routine.
type routineDirectory struct {
	Engine
	routine bool
}

func (d *routineDirectory) Put(_ context.Context, _ *spec.Channel, _ uint64, routine bool) error {
	d.routine = routine
	return nil
}

func TestTagsAndTheChangesOfATemporaryQueueAreRoutine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := new(routineDirectory)
		c := &call{Request: new(Request), engine: d, queue: newQueue("q")}
		isRoutine := func(edit func(Queue)) bool {
			want := c.queue.draft()
			edit(want)
			require.NoError(t, c.put(t.Context(), want))
			c.queue = want
			return d.routine
		}
		lengthenLease := func(q Queue) { q.Lease += spec.Duration(time.Second) }

		require.True(t, isRoutine(lengthenLease), "the creation")
		require.True(t, isRoutine(lengthenLease))

		time.Sleep(temporaryAge)
		require.False(t, isRoutine(lengthenLease))
		require.True(t, isRoutine(func(q Queue) { q.SQS.Tags["alive"] = "now" }))
	})
}

// sendWithTraceHeader returns the events that a request with this X-Amzn-Trace-Id stores.
func sendWithTraceHeader(t *testing.T, header, action, body string) []Leased {
	r := post(action)
	r.Header.Set("X-Amzn-Trace-Id", header)
	q, err := Decode(r, []byte(body))
	require.NoError(t, err)

	e := &echo{t: t}
	_, err = q.Do(t.Context(), e)
	require.NoError(t, err)
	return e.sent
}

func TestTheTraceHeaderOfAWSBecomesTheAttributeOfMessagesWithoutOne(t *testing.T) {
	const batch = `{"Entries":[{"Id":"a","MessageBody":"a"},
		{"Id":"b","MessageBody":"b","MessageSystemAttributes":{"AWSTraceHeader":{"DataType":"String","StringValue":"Root=own"}}}]}`
	received := func(header, action, body string) (traces []string) {
		e := &echo{t: t, sent: sendWithTraceHeader(t, header, action, body)}
		var out struct {
			Messages []struct{ Attributes map[string]string }
		}
		e.serve("ReceiveMessage", `{"MessageSystemAttributeNames":["AWSTraceHeader"]}`, &out)
		for _, m := range out.Messages {
			traces = append(traces, m.Attributes[traceAttribute])
		}
		return traces
	}

	require.Equal(t, []string{"Root=1;Sampled=1"}, received("Root=1;Sampled=1", "SendMessage", `{"MessageBody":"a"}`))
	require.Equal(t, []string{"Root=1", "Root=own"}, received("Root=1", "SendMessageBatch", batch))
	for _, unfit := range []string{"Root=\xff", "Root=\uFFFF", strings.Repeat("a", event.MaxAttributeBytes+1)} {
		require.Equal(t, []string{"", "Root=own"}, received(unfit, "SendMessageBatch", batch))
	}
}

func TestARetryWithAnotherTraceHeaderIsNoConflict(t *testing.T) {
	hashWith := func(header string) uint64 {
		e := sendWithTraceHeader(t, header, "SendMessage", `{"MessageBody":"a"}`)[0].Event
		return event.ContentHashOf(e)
	}
	require.Equal(t, hashWith("Root=1"), hashWith("Root=2"))
}
