// Google's Cloud Storage in front of a store that speaks S3, for the tests of backups.
module etcd-operator.test/bed/gcs

go 1.26.0

require github.com/aws/aws-sdk-go-v2 v1.45.1

require github.com/aws/smithy-go v1.28.1
