package sqs

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"encoding/xml"
	"io"
	"maps"
	"net/http"
	"slices"
	"unicode/utf8"
)

// Response is the outcome of a request: a result of Request.Do, or an error.
type Response struct {
	Action    string // of the result
	Result    any
	Err       error
	RequestID string
}

// Status returns the HTTP status of the response.
func (a Response) Status() int {
	if a.Err != nil {
		return KindOf(a.Err).Status
	}
	return http.StatusOK
}

// BodyBytes returns the size of the bodies of the received messages, which stay in memory until Encode returns.
func (a Response) BodyBytes() (bytes int64) {
	result, _ := a.Result.(receiveResult)
	for _, m := range result.Messages {
		bytes += int64(len(m.Body))
	}
	return bytes
}

// Encode sets the headers of a response to r, and then writes its body. It escapes the body of a message piece by piece,
// so a writer that blocks keeps no escaped copy in memory. It ignores the errors of the writer.
func Encode(body io.Writer, h http.Header, r *http.Request, a Response) {
	h["X-Amzn-Requestid"] = []string{a.RequestID}
	if speaksJSON(r) {
		a.writeJSON(body, h)
	} else {
		a.writeXML(body, h)
	}
}

// All responses share these values, so nothing may change their elements.
var (
	typeJSON = []string{"application/x-amz-json-1.0"}
	typeXML  = []string{"text/xml"}
)

func (k Kind) fault() string {
	if k.Status >= http.StatusInternalServerError {
		return "Receiver"
	}
	return "Sender"
}

// writeJSON writes the response in the JSON dialect. For these types, encoding fails only if the writer does.
func (a Response) writeJSON(body io.Writer, h http.Header) {
	h["Content-Type"] = typeJSON
	switch {
	case a.Err != nil:
		k := KindOf(a.Err)
		h.Set("X-Amzn-Query-Error", k.code+";"+k.fault())
		a.Result = map[string]string{"__type": "com.amazonaws.sqs#" + k.shape, "message": a.Err.Error()}
	case a.Result == nil:
		a.Result = struct{}{}
	}

	if result, ok := a.Result.(receiveResult); ok && len(result.Messages) > 0 {
		writeMessages(body, result.Messages)
		return
	}
	_ = newEncoder(body).Encode(a.Result)
}

func newEncoder(w io.Writer) *json.Encoder {
	e := json.NewEncoder(w)
	e.SetEscapeHTML(false)
	return e
}

// bodyPiece is how many bytes of a message's body are escaped at once.
const bodyPiece = 16 << 10

// writeMessages writes a receiveResult as JSON. encoding/json would build all of it before the first write.
func writeMessages(w io.Writer, messages []receivedMessage) {
	var encoded bytes.Buffer
	encoder := newEncoder(&encoded)

	// inside encodes v without the enclosing braces or quotes, and without the encoder's newline.
	inside := func(v any) []byte {
		encoded.Reset()
		_ = encoder.Encode(v)
		return encoded.Bytes()[1 : encoded.Len()-2]
	}

	before := `{"Messages":[{`
	for i := range messages {
		_, _ = io.WriteString(w, before)
		_, _ = w.Write(inside(&messages[i]))
		_, _ = io.WriteString(w, `,"Body":"`)
		for rest := messages[i].Body; len(rest) > 0; {
			end := min(len(rest), bodyPiece)
			for end < len(rest) && !utf8.RuneStart(rest[end]) {
				end++
			}
			if _, err := w.Write(inside(string(rest[:end]))); err != nil {
				return
			}
			rest = rest[end:]
		}
		before = `"},{`
	}
	_, _ = io.WriteString(w, "\"}]}\n")
}

func (a Response) writeXML(body io.Writer, h http.Header) {
	h["Content-Type"] = typeXML
	_, _ = io.WriteString(body, xml.Header)

	e := xml.NewEncoder(body)
	root := element(a.Action + "Response")
	if a.Err != nil {
		root = element("ErrorResponse")
	}
	root.Name.Space = namespaceOf(a.Action)
	_ = e.EncodeToken(root)

	if k := KindOf(a.Err); a.Err != nil {
		_ = e.EncodeElement(struct{ Type, Code, Message, Detail string }{k.fault(), k.code, a.Err.Error(), ""}, element("Error"))
		_ = e.EncodeElement(a.RequestID, element("RequestId"))
	} else {
		_ = e.EncodeElement(a.Result, element(a.Action+"Result"))
		_ = e.EncodeElement(struct {
			ID string `xml:"RequestId"`
		}{a.RequestID}, element("ResponseMetadata"))
	}

	_ = e.EncodeToken(root.End())
	_ = e.Close()
}

func element(name string) xml.StartElement { return xml.StartElement{Name: xml.Name{Local: name}} }

// In XML, a map is a list of pairs without a wrapper.
type (
	attributeMap map[string]string
	tagMap       map[string]string
)

func (m attributeMap) MarshalXML(e *xml.Encoder, start xml.StartElement) error {
	return e.EncodeElement(pairsOf(m, func(name, value string) any { return struct{ Name, Value string }{name, value} }), start)
}

func (m tagMap) MarshalXML(e *xml.Encoder, start xml.StartElement) error {
	return e.EncodeElement(pairsOf(m, func(key, value string) any { return struct{ Key, Value string }{key, value} }), start)
}

func (m messageAttributes) MarshalXML(e *xml.Encoder, start xml.StartElement) error {
	type value struct {
		StringValue, BinaryValue, DataType string `xml:",omitempty"`
	}
	return e.EncodeElement(pairsOf(m, func(name string, a messageAttribute) any {
		return struct {
			Name  string
			Value value
		}{name, value{a.StringValue, base64.StdEncoding.EncodeToString(a.BinaryValue), a.DataType}}
	}), start)
}

func pairsOf[V any](m map[string]V, pair func(string, V) any) (pairs []any) {
	for _, name := range slices.Sorted(maps.Keys(m)) {
		pairs = append(pairs, pair(name, m[name]))
	}
	return pairs
}
