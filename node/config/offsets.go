package config

import "regexp"

// Offsets names the DynamoDB table for a copy of the source offsets. Credentials come from the AWS SDK's default chain.
type Offsets struct {
	Table    string `yaml:"table" sample:"# penstock-offsets" doc:"an existing table with the string keys pk and sk; \"\" is off"`
	Region   string `yaml:"region" sample:"# eu-west-1" doc:"default: from the AWS configuration"`
	Endpoint string `yaml:"endpoint" sample:"# https://dynamodb.example" doc:"default: Amazon's for the region"`
}

var tablePattern = regexp.MustCompile(`^[\w.-]{3,255}$`)

func (k *checker) offsets() {
	o := k.Offsets
	if o != (Offsets{}) && !tablePattern.MatchString(o.Table) {
		k.bad("offsets.table", o.Table, "want the name of a DynamoDB table: 3 to 255 of A-Z a-z 0-9 . _ -")
	}
	if o.Endpoint != "" {
		k.endpoint("offsets.endpoint", o.Endpoint)
	}
}
