# Tiered storage in Amazon S3, with the credentials of an IAM role on EKS.
remoteStorage: { url: "s3://altair-data/prod", region: eu-west-1 }
serviceAccount:
  create: true
  annotations: { eks.amazonaws.com/role-arn: "arn:aws:iam::111122223333:role/altair" }
