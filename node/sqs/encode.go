package sqs

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"encoding/xml"
	"maps"
	"net/http"
	"slices"
)

// Response is the end of a request: a result of Request.Do, or an error.
type Response struct {
	Action    string // of the result
	Result    any
	Err       error
	RequestID string
}

// Encode writes the body of a response to r, sets its headers, and returns its status.
func Encode(body *bytes.Buffer, h http.Header, r *http.Request, a Response) (status int) {
	h["X-Amzn-Requestid"] = []string{a.RequestID}
	if speaksJSON(r) {
		a.writeJSON(body, h)
	} else {
		a.writeXML(body, h)
	}
	if a.Err != nil {
		return KindOf(a.Err).Status
	}
	return http.StatusOK
}

// All responses share these values, so nothing may change their elements.
var typeJSON, typeXML = []string{"application/x-amz-json-1.0"}, []string{"text/xml"}

func (k Kind) fault() string {
	if k.Status >= http.StatusInternalServerError {
		return "Receiver"
	}
	return "Sender"
}

// The encoders cannot fail for these types and a buffer.
func (a Response) writeJSON(body *bytes.Buffer, h http.Header) {
	h["Content-Type"] = typeJSON
	switch {
	case a.Err != nil:
		k := KindOf(a.Err)
		h.Set("X-Amzn-Query-Error", k.code+";"+k.fault())
		a.Result = map[string]string{"__type": "com.amazonaws.sqs#" + k.shape, "message": a.Err.Error()}
	case a.Result == nil:
		a.Result = struct{}{}
	}
	e := json.NewEncoder(body)
	e.SetEscapeHTML(false)
	_ = e.Encode(a.Result)
}

func (a Response) writeXML(body *bytes.Buffer, h http.Header) {
	h["Content-Type"] = typeXML
	body.WriteString(xml.Header)
	e, root := xml.NewEncoder(body), element(a.Action+"Response")
	if a.Err != nil {
		root = element("ErrorResponse")
	}
	root.Name.Space = "http://queue.amazonaws.com/doc/2012-11-05/"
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
