package sqs

import (
	"cmp"
	"encoding/base64"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
)

// form is a part of a request in the Query dialect, whose lists are numbered from 1: "Tag.1.Key=a&Tag.1.Value=b".
type form struct {
	path   string // of this part, for errors
	values map[string]string
	err    *error // the first error in the whole request
}

func parseForm(text string) (map[string]string, error) {
	values := map[string]string{}
	for pair := range strings.FieldsFuncSeq(text, func(r rune) bool { return r == '&' }) {
		rawName, rawValue, _ := strings.Cut(pair, "=")
		name, badName := url.QueryUnescape(rawName)
		value, badValue := url.QueryUnescape(rawValue)
		switch _, duplicate := values[name]; {
		case badName != nil || badValue != nil:
			return nil, InvalidValue.Errorf("%.200q: %v", rawName, cmp.Or(badName, badValue))
		case duplicate:
			return nil, InvalidValue.Errorf("%.200q: is given more than once", name)
		case len(values) == maxValues:
			return nil, InvalidValue.Errorf("the request has more than %d values", maxValues)
		}
		values[name] = value
	}
	return values, nil
}

func (p *parameters) fromQuery(text string) (action string, err error) {
	v, err := parseForm(text)
	f := form{values: v, err: &err}
	*p = parameters{
		QueueURL:                     v["QueueUrl"],
		QueueName:                    v["QueueName"],
		QueueNamePrefix:              v["QueueNamePrefix"],
		NextToken:                    v["NextToken"],
		MaxResults:                   f.number("MaxResults"),
		MaxNumberOfMessages:          f.number("MaxNumberOfMessages"),
		WaitTimeSeconds:              f.number("WaitTimeSeconds"),
		Attributes:                   f.pairs("Attribute", "Name"),
		Tags:                         f.pairs("Tag", "Key"),
		TagKeys:                      f.texts("TagKey"),
		AttributeNames:               f.texts("AttributeName"),
		MessageAttributeNames:        f.texts("MessageAttributeName"),
		MessageSystemAttributeNames:  f.texts("MessageSystemAttributeName"),
		entry:                        f.entry(),
		SourceARN:                    v["SourceArn"],
		DestinationARN:               v["DestinationArn"],
		TaskHandle:                   v["TaskHandle"],
		MaxNumberOfMessagesPerSecond: f.number("MaxNumberOfMessagesPerSecond"),
	}
	if err = cmp.Or(err, checkAction(v["Action"])); err != nil {
		return "", err
	}

	for _, item := range f.list(v["Action"] + "RequestEntry") {
		p.Entries = append(p.Entries, item.entry())
	}
	return v["Action"], err
}

func (f form) entry() entry {
	v := f.values
	return entry{
		ID:                      v["Id"],
		MessageBody:             v["MessageBody"],
		MessageDeduplicationID:  v["MessageDeduplicationId"],
		MessageGroupID:          v["MessageGroupId"],
		MessageAttributes:       f.attributes("MessageAttribute"),
		MessageSystemAttributes: f.attributes("MessageSystemAttribute"),
		DelaySeconds:            f.number("DelaySeconds"),
		ReceiptHandle:           v["ReceiptHandle"],
		VisibilityTimeout:       f.number("VisibilityTimeout"),
	}
}

func (f form) fail(name, problem string) {
	if *f.err == nil {
		*f.err = InvalidValue.Errorf("%.200s%s: %s", f.path, name, problem)
	}
}

func (f form) number(name string) *int {
	text, ok := f.values[name]
	if !ok {
		return nil
	}

	n, err := strconv.Atoi(text)
	if err != nil {
		f.fail(name, "is not a whole number")
	}
	return &n
}

// list returns the items in the order of their numbers, which may have gaps. A single item needs no number.
func (f form) list(name string) (items []form) {
	byNumber := map[int]form{}
	for key, value := range f.values {
		rest, ok := strings.CutPrefix(key, name)
		if !ok || (rest != "" && rest[0] != '.') || rest+value == "" { // an empty list is sent as NAME=
			continue
		}

		rest = strings.TrimPrefix(rest, ".")
		digits, field, _ := strings.Cut(rest, ".")
		n, err := strconv.Atoi(digits)
		if err != nil {
			n, field = 1, rest
		}

		if byNumber[n].values == nil {
			byNumber[n] = form{f.path + name + "." + strconv.Itoa(n) + ".", map[string]string{}, f.err}
		}
		if _, duplicate := byNumber[n].values[field]; duplicate {
			f.fail(name, "two items have the same number")
		}
		byNumber[n].values[field] = value
	}

	for _, n := range slices.Sorted(maps.Keys(byNumber)) {
		items = append(items, byNumber[n])
	}
	return items
}

func (f form) texts(name string) (all []string) {
	for _, item := range f.list(name) {
		all = append(all, item.values[""])
	}
	return all
}

func (f form) pairs(name, key string) map[string]string {
	return mapOf(f.list(name), key, func(item form) string { return item.values["Value"] })
}

func (f form) attributes(name string) messageAttributes {
	return mapOf(f.list(name), "Name", func(item form) (a messageAttribute) {
		a.DataType = item.values["Value.DataType"]
		a.StringValue = item.values["Value.StringValue"]
		a.StringListValues = item.texts("Value.StringListValue")
		a.BinaryListValues = item.texts("Value.BinaryListValue")

		var err error
		if a.BinaryValue, err = base64.StdEncoding.AppendDecode(nil, []byte(item.values["Value.BinaryValue"])); err != nil {
			item.fail("Value.BinaryValue", err.Error())
		}
		return a
	})
}

func mapOf[V any](items []form, key string, value func(form) V) (all map[string]V) {
	for _, item := range items {
		if _, duplicate := all[item.values[key]]; duplicate {
			item.fail(key, "an earlier item has the same one")
		}
		if all == nil {
			all = map[string]V{}
		}
		all[item.values[key]] = value(item)
	}
	return all
}
