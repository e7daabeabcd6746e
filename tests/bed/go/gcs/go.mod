// Google's Cloud Storage in front of a store that speaks S3, for the tests of backups.
module etcd-operator.test/bed/gcs

go 1.27.0

require (
	github.com/aws/aws-sdk-go-v2 v1.52.2
	github.com/aws/smithy-go v1.35.1
)
