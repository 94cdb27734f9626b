//! The table of S3's calls: one row for each, implemented or not. All code that classifies calls reads it.

/// Passes all rows to the macro `$use_rows`. [`crate::call`] generates [`crate::Call`] from them; the cell uses the last column, the function that
/// answers the call (`unbuilt::answer`: none does).
///
/// - **path**: what the path addresses: the account, a bucket or an object.
/// - **limit**: the rate limit of the account that the call counts against.
/// - **work** and **body**: see [`crate::Work`] and [`crate::Body`].
/// - **selected by**: the query parameters that select the call. `"a=b"` is a parameter with that value, `"&a"` one that selects nothing by itself,
///   `"x-amz-a"` a header, and `"a?"` an optional parameter of the call.
/// - **permission**: the IAM action.
#[macro_export]
macro_rules! calls {
    ($use_rows:ident) => { $use_rows! {
        // call                             method path     limit   work                 body      selected by, permission => answered by
        ListBuckets:                        GET    Account, List,   Page("max-buckets"), Nothing,  [], "s3:ListAllMyBuckets" => list_buckets::answer;
        CreateBucket:                       PUT    Bucket,  Write,  Commit,              Document, [], "s3:CreateBucket" => create_bucket::answer;
        HeadBucket:                         HEAD   Bucket,  Read,   Look,                Nothing,  [], "s3:ListBucket" => head_bucket::answer;
        DeleteBucket:                       DELETE Bucket,  Delete, Commit,              Nothing,  [], "s3:DeleteBucket" => delete_bucket::answer;
        ListObjects:                        GET    Bucket,  List,   Page("max-keys"),    Nothing,  [], "s3:ListBucket" => list_objects::answer;
        ListObjectsV2:                      GET    Bucket,  List,   Page("max-keys"),    Nothing,  ["list-type=2"], "s3:ListBucket" => list_objects_v2::answer;
        ListObjectVersions:                 GET    Bucket,  List,   Page("max-keys"),    Nothing,  ["versions"], "s3:ListBucketVersions" => list_object_versions::answer;
        DeleteObjects:                      POST   Bucket,  Delete, DeleteEach,          Document, ["delete"], "s3:DeleteObject" => delete_objects::answer;
        PutObject:                          PUT    Object,  Write,  Store,               Bytes,    ["bulkhead-delta?"], "s3:PutObject" => put_object::answer;
        CopyObject:                         PUT    Object,  Write,  Commit,              Nothing,  ["x-amz-copy-source"], "s3:PutObject" => copy_object::answer;
        GetObject:                          GET    Object,  Read,   Look,                Nothing,  ["partNumber?", "versionId?"], "s3:GetObject" => get_object::answer;
        HeadObject:                         HEAD   Object,  Read,   Look,                Nothing,  ["partNumber?", "versionId?"], "s3:GetObject" => head_object::answer;
        GetObjectAttributes:                GET    Object,  Read,   Look,                Nothing,  ["attributes", "versionId?"], "s3:GetObjectAttributes" => get_object_attributes::answer;
        DeleteObject:                       DELETE Object,  Delete, Commit,              Nothing,  ["versionId?"], "s3:DeleteObject" => delete_object::answer;
        CreateMultipartUpload:              POST   Object,  Write,  Commit,              Nothing,  ["uploads"], "s3:PutObject" => create_multipart_upload::answer;
        UploadPart:                         PUT    Object,  Write,  Store,               Bytes,    ["partNumber", "uploadId", "bulkhead-delta?"], "s3:PutObject" => upload_part::answer;
        UploadPartCopy:                     PUT    Object,  Write,  Commit,              Nothing,  ["partNumber", "uploadId", "x-amz-copy-source"], "s3:PutObject" => upload_part_copy::answer;
        CompleteMultipartUpload:            POST   Object,  Write,  Assemble,            Document, ["uploadId"], "s3:PutObject" => complete_multipart_upload::answer;
        AbortMultipartUpload:               DELETE Object,  Delete, Commit,              Nothing,  ["uploadId"], "s3:AbortMultipartUpload" => abort_multipart_upload::answer;
        ListParts:                          GET    Object,  List,   Page("max-parts"),   Nothing,  ["uploadId"], "s3:ListMultipartUploadParts" => list_parts::answer;
        ListMultipartUploads:               GET    Bucket,  List,   Page("max-uploads"), Nothing,  ["uploads"], "s3:ListBucketMultipartUploads" => list_multipart_uploads::answer;
        GetBucketLocation:                  GET    Bucket,  Read,   Look,                Nothing,  ["location"], "s3:GetBucketLocation" => get_bucket_location::answer;
        GetBucketAcl:                       GET    Bucket,  Read,   Look,                Nothing,  ["acl"], "s3:GetBucketAcl" => acl::get_of_bucket;
        GetObjectAcl:                       GET    Object,  Read,   Look,                Nothing,  ["acl", "versionId?"], "s3:GetObjectAcl" => acl::get_of_object;
        GetBucketVersioning:                GET    Bucket,  Read,   Look,                Nothing,  ["versioning"], "s3:GetBucketVersioning" => versioning::get;
        GetBucketTagging:                   GET    Bucket,  Read,   Look,                Nothing,  ["tagging"], "s3:GetBucketTagging" => tags::get_of_bucket;
        ListTagsForResource:                GET    Object,  Read,   Look,                Nothing,  ["x-amz-account-id"], "s3:ListTagsForResource" => resource_tags::list;
        TagResource:                        POST   Object,  Write,  Commit,              Document, ["x-amz-account-id"], "s3:TagResource" => resource_tags::put;
        UntagResource:                      DELETE Object,  Delete, Commit,              Nothing,  ["x-amz-account-id", "tagKeys?"], "s3:UntagResource" => resource_tags::remove;
        GetObjectTagging:                   GET    Object,  Read,   Look,                Nothing,  ["tagging", "versionId?"], "s3:GetObjectTagging" => tags::get_of_object;
        GetBucketPolicy:                    GET    Bucket,  Read,   Look,                Nothing,  ["policy"], "s3:GetBucketPolicy" => policy::get;
        GetBucketPolicyStatus:              GET    Bucket,  Read,   Look,                Nothing,  ["policyStatus"], "s3:GetBucketPolicyStatus" => policy::status;
        GetPublicAccessBlock:               GET    Bucket,  Read,   Look,                Nothing,  ["publicAccessBlock"], "s3:GetBucketPublicAccessBlock" => public_access::get;
        GetBucketOwnershipControls:         GET    Bucket,  Read,   Look,                Nothing,  ["ownershipControls"], "s3:GetBucketOwnershipControls" => ownership_controls::get;
        GetBucketCors:                      GET    Bucket,  Read,   Look,                Nothing,  ["cors"], "s3:GetBucketCORS" => cors::get;
        GetBucketEncryption:                GET    Bucket,  Read,   Look,                Nothing,  ["encryption"], "s3:GetEncryptionConfiguration" => bucket_encryption::get;
        GetBucketLifecycleConfiguration:    GET    Bucket,  Read,   Look,                Nothing,  ["lifecycle"], "s3:GetLifecycleConfiguration" => lifecycle::get;
        GetObjectLockConfiguration:         GET    Bucket,  Read,   Look,                Nothing,  ["object-lock"], "s3:GetBucketObjectLockConfiguration" => locks::get_configuration;
        GetBucketWebsite:                   GET    Bucket,  Read,   Look,                Nothing,  ["website"], "s3:GetBucketWebsite" => website::get;
        GetBucketReplication:               GET    Bucket,  Read,   Look,                Nothing,  ["replication"], "s3:GetReplicationConfiguration" => replication::get;
        GetBucketAccelerateConfiguration:   GET    Bucket,  Read,   Look,                Nothing,  ["accelerate"], "s3:GetAccelerateConfiguration" => fixed_settings::acceleration;
        GetBucketLogging:                   GET    Bucket,  Read,   Look,                Nothing,  ["logging"], "s3:GetBucketLogging" => logging::get;
        GetBucketNotificationConfiguration: GET    Bucket,  Read,   Look,                Nothing,  ["notification"], "s3:GetBucketNotification" => notifications::get;
        ListenBucketNotification:           GET    Bucket,  Read,   Look,                Nothing,  ["events"], "s3:ListenBucketNotification" => listen::answer;
        GetBucketDeduplication:             GET    Bucket,  Read,   Look,                Nothing,  ["deduplication"], "s3:GetBucketDeduplication" => deduplication::get;
        PutBucketDeduplication:             PUT    Bucket,  Write,  Commit,              Document, ["deduplication"], "s3:PutBucketDeduplication" => deduplication::put;
        ListDeletedObjects:                 GET    Bucket,  List,   Page("max-keys"),    Nothing,  ["undo-log"], "s3:ListBucketVersions" => list_deleted_objects::answer;
        GetAccountUsage:                    GET    Account, List,   Page("max-buckets"), Nothing,  ["account-usage"], "s3:GetAccountUsage" => get_account_usage::answer;
        // The archive protocol.
        ListPieces:                         GET    Object,  Read,   Look,                Nothing,  ["bulkhead-pieces"], "s3:GetObject" => archive::list;
        GetPieceFilter:                     GET    Bucket,  Read,   Look,                Nothing,  ["bulkhead-filter"], "s3:GetPieceFilter" => archive::filter;
        FindPieces:                         POST   Bucket,  Read,   Look,                Document, ["bulkhead-find"], "s3:GetObject" => archive::find;
        GetObjects:                         POST   Bucket,  Read,   Look,                Document, ["bulkhead-get"], "s3:GetObject" => archive::get;
        PutObjects:                         POST   Bucket,  Write,  Commit,              Document, ["bulkhead-put"], "s3:PutObject" => archive::put;
        CopyObjects:                        POST   Bucket,  Write,  Commit,              Document, ["bulkhead-copy"], "s3:PutObject" => archive::copy;
        // Actions of IAM and STS, whose names are in the body or in the URL. Their own table is in `actions.rs`.
        IdentityQuery:                      POST   Account, Write,  Commit,              Document, [], "iam:*" => query::answer;
        IdentityQueryInUrl:                 GET    Account, Write,  Commit,              Nothing,  ["&Action"], "iam:*" => query::answer;
        KeyManagement:                      POST   Account, Write,  Commit,              Document, ["x-amz-target"], "kms:*" => kms::answer;
        Sqs:                                POST   Account, Write,  Commit,              Document, [], "sqs:*" => sqs::answer;
        SqsReceive:                         POST   Account, Write,  Commit,              Document, [], "sqs:ReceiveMessage" => sqs::answer;
        Sns:                                POST   Account, Write,  Commit,              Document, [], "sns:*" => sns::answer;

        PutBucketAcl:                                    PUT    Bucket,  Write,  Commit,                        Document, ["acl"], "s3:PutBucketAcl" => acl::put_of_bucket;
        PutObjectAcl:                                    PUT    Object,  Write,  Commit,                        Document, ["acl", "versionId?"], "s3:PutObjectAcl" => acl::put_of_object;
        PutBucketVersioning:                             PUT    Bucket,  Write,  Commit,                        Document, ["versioning"], "s3:PutBucketVersioning" => versioning::put;
        PutBucketTagging:                                PUT    Bucket,  Write,  Commit,                        Document, ["tagging"], "s3:PutBucketTagging" => tags::put_of_bucket;
        DeleteBucketTagging:                             DELETE Bucket,  Delete, Commit,                        Nothing,  ["tagging"], "s3:PutBucketTagging" => tags::delete_of_bucket;
        PutObjectTagging:                                PUT    Object,  Write,  Commit,                        Document, ["tagging", "versionId?"], "s3:PutObjectTagging" => tags::put_of_object;
        DeleteObjectTagging:                             DELETE Object,  Delete, Commit,                        Nothing,  ["tagging", "versionId?"], "s3:DeleteObjectTagging" => tags::delete_of_object;
        PutBucketPolicy:                                 PUT    Bucket,  Write,  Commit,                        Document, ["policy"], "s3:PutBucketPolicy" => policy::put;
        DeleteBucketPolicy:                              DELETE Bucket,  Delete, Commit,                        Nothing,  ["policy"], "s3:DeleteBucketPolicy" => policy::delete;
        PutPublicAccessBlock:                            PUT    Bucket,  Write,  Commit,                        Document, ["publicAccessBlock"], "s3:PutBucketPublicAccessBlock" => public_access::put;
        DeletePublicAccessBlock:                         DELETE Bucket,  Delete, Commit,                        Nothing,  ["publicAccessBlock"], "s3:PutBucketPublicAccessBlock" => public_access::delete;
        PutBucketOwnershipControls:                      PUT    Bucket,  Write,  Commit,                        Document, ["ownershipControls"], "s3:PutBucketOwnershipControls" => ownership_controls::put;
        DeleteBucketOwnershipControls:                   DELETE Bucket,  Delete, Commit,                        Nothing,  ["ownershipControls"], "s3:PutBucketOwnershipControls" => ownership_controls::delete;
        PutBucketCors:                                   PUT    Bucket,  Write,  Commit,                        Document, ["cors"], "s3:PutBucketCORS" => cors::put;
        DeleteBucketCors:                                DELETE Bucket,  Delete, Commit,                        Nothing,  ["cors"], "s3:PutBucketCORS" => cors::delete;
        PutBucketEncryption:                             PUT    Bucket,  Write,  Commit,                        Document, ["encryption"], "s3:PutEncryptionConfiguration" => bucket_encryption::put;
        DeleteBucketEncryption:                          DELETE Bucket,  Delete, Commit,                        Nothing,  ["encryption"], "s3:PutEncryptionConfiguration" => bucket_encryption::delete;
        UpdateObjectEncryption:                          PUT    Object,  Write,  Commit,                        Document, ["encryption", "versionId?"], "s3:UpdateObjectEncryption" => unbuilt::answer;
        PutBucketLifecycleConfiguration:                 PUT    Bucket,  Write,  Commit,                        Document, ["lifecycle"], "s3:PutLifecycleConfiguration" => lifecycle::put;
        DeleteBucketLifecycle:                           DELETE Bucket,  Delete, Commit,                        Nothing,  ["lifecycle"], "s3:PutLifecycleConfiguration" => lifecycle::delete;
        PutObjectLockConfiguration:                      PUT    Bucket,  Write,  Commit,                        Document, ["object-lock"], "s3:PutBucketObjectLockConfiguration" => locks::put_configuration;
        GetObjectRetention:                              GET    Object,  Read,   Look,                          Nothing,  ["retention", "versionId?"], "s3:GetObjectRetention" => locks::get_retention;
        PutObjectRetention:                              PUT    Object,  Write,  Commit,                        Document, ["retention", "versionId?"], "s3:PutObjectRetention" => locks::put_retention;
        GetObjectLegalHold:                              GET    Object,  Read,   Look,                          Nothing,  ["legal-hold", "versionId?"], "s3:GetObjectLegalHold" => locks::get_legal_hold;
        PutObjectLegalHold:                              PUT    Object,  Write,  Commit,                        Document, ["legal-hold", "versionId?"], "s3:PutObjectLegalHold" => locks::put_legal_hold;
        PutBucketWebsite:                                PUT    Bucket,  Write,  Commit,                        Document, ["website"], "s3:PutBucketWebsite" => website::put;
        DeleteBucketWebsite:                             DELETE Bucket,  Delete, Commit,                        Nothing,  ["website"], "s3:DeleteBucketWebsite" => website::delete;
        PutBucketReplication:                            PUT    Bucket,  Write,  Commit,                        Document, ["replication"], "s3:PutReplicationConfiguration" => replication::put;
        DeleteBucketReplication:                         DELETE Bucket,  Delete, Commit,                        Nothing,  ["replication"], "s3:PutReplicationConfiguration" => replication::delete;
        PutBucketAccelerateConfiguration:                PUT    Bucket,  Write,  Commit,                        Document, ["accelerate"], "s3:PutAccelerateConfiguration" => fixed_settings::put_acceleration;
        PutBucketLogging:                                PUT    Bucket,  Write,  Commit,                        Document, ["logging"], "s3:PutBucketLogging" => logging::put;
        PutBucketNotificationConfiguration:              PUT    Bucket,  Write,  Commit,                        Document, ["notification"], "s3:PutBucketNotification" => notifications::put;
        GetBucketRequestPayment:                         GET    Bucket,  Read,   Look,                          Nothing,  ["requestPayment"], "s3:GetBucketRequestPayment" => fixed_settings::request_payment;
        PutBucketRequestPayment:                         PUT    Bucket,  Write,  Commit,                        Document, ["requestPayment"], "s3:PutBucketRequestPayment" => fixed_settings::put_request_payment;
        GetBucketDefaultStorageClass:                    GET    Bucket,  Read,   Look,                          Nothing,  ["default-storage-class"], "s3:GetBucketDefaultStorageClass" => fixed_settings::storage_class;
        PutBucketDefaultStorageClass:                    PUT    Bucket,  Write,  Commit,                        Document, ["default-storage-class"], "s3:PutBucketDefaultStorageClass" => unbuilt::answer;
        GetBucketAbac:                                   GET    Bucket,  Read,   Look,                          Nothing,  ["abac"], "s3:GetBucketAbac" => unbuilt::answer;
        PutBucketAbac:                                   PUT    Bucket,  Write,  Commit,                        Document, ["abac"], "s3:PutBucketAbac" => unbuilt::answer;
        ListBucketAnalyticsConfigurations:               GET    Bucket,  Read,   Look,                          Nothing,  ["analytics"], "s3:GetAnalyticsConfiguration" => unbuilt::answer;
        GetBucketAnalyticsConfiguration:                 GET    Bucket,  Read,   Look,                          Nothing,  ["analytics", "&id"], "s3:GetAnalyticsConfiguration" => unbuilt::answer;
        PutBucketAnalyticsConfiguration:                 PUT    Bucket,  Write,  Commit,                        Document, ["analytics"], "s3:PutAnalyticsConfiguration" => unbuilt::answer;
        DeleteBucketAnalyticsConfiguration:              DELETE Bucket,  Delete, Commit,                        Nothing,  ["analytics"], "s3:PutAnalyticsConfiguration" => unbuilt::answer;
        ListBucketIntelligentTieringConfigurations:      GET    Bucket,  Read,   Look,                          Nothing,  ["intelligent-tiering"], "s3:GetIntelligentTieringConfiguration" => unbuilt::answer;
        GetBucketIntelligentTieringConfiguration:        GET    Bucket,  Read,   Look,                          Nothing,  ["intelligent-tiering", "&id"], "s3:GetIntelligentTieringConfiguration" => unbuilt::answer;
        PutBucketIntelligentTieringConfiguration:        PUT    Bucket,  Write,  Commit,                        Document, ["intelligent-tiering"], "s3:PutIntelligentTieringConfiguration" => unbuilt::answer;
        DeleteBucketIntelligentTieringConfiguration:     DELETE Bucket,  Delete, Commit,                        Nothing,  ["intelligent-tiering"], "s3:PutIntelligentTieringConfiguration" => unbuilt::answer;
        ListBucketInventoryConfigurations:               GET    Bucket,  Read,   Look,                          Nothing,  ["inventory"], "s3:GetInventoryConfiguration" => unbuilt::answer;
        GetBucketInventoryConfiguration:                 GET    Bucket,  Read,   Look,                          Nothing,  ["inventory", "&id"], "s3:GetInventoryConfiguration" => unbuilt::answer;
        PutBucketInventoryConfiguration:                 PUT    Bucket,  Write,  Commit,                        Document, ["inventory"], "s3:PutInventoryConfiguration" => unbuilt::answer;
        DeleteBucketInventoryConfiguration:              DELETE Bucket,  Delete, Commit,                        Nothing,  ["inventory"], "s3:PutInventoryConfiguration" => unbuilt::answer;
        ListBucketMetricsConfigurations:                 GET    Bucket,  Read,   Look,                          Nothing,  ["metrics"], "s3:GetMetricsConfiguration" => unbuilt::answer;
        GetBucketMetricsConfiguration:                   GET    Bucket,  Read,   Look,                          Nothing,  ["metrics", "&id"], "s3:GetMetricsConfiguration" => unbuilt::answer;
        PutBucketMetricsConfiguration:                   PUT    Bucket,  Write,  Commit,                        Document, ["metrics"], "s3:PutMetricsConfiguration" => unbuilt::answer;
        DeleteBucketMetricsConfiguration:                DELETE Bucket,  Delete, Commit,                        Nothing,  ["metrics"], "s3:PutMetricsConfiguration" => unbuilt::answer;
        GetBucketMetadataConfiguration:                  GET    Bucket,  Read,   Look,                          Nothing,  ["metadataConfiguration"], "s3:GetBucketMetadataTableConfiguration" => unbuilt::answer;
        CreateBucketMetadataConfiguration:               POST   Bucket,  Write,  Commit,                        Document, ["metadataConfiguration"], "s3:CreateBucketMetadataTableConfiguration" => unbuilt::answer;
        DeleteBucketMetadataConfiguration:               DELETE Bucket,  Delete, Commit,                        Nothing,  ["metadataConfiguration"], "s3:DeleteBucketMetadataTableConfiguration" => unbuilt::answer;
        GetBucketMetadataTableConfiguration:             GET    Bucket,  Read,   Look,                          Nothing,  ["metadataTable"], "s3:GetBucketMetadataTableConfiguration" => unbuilt::answer;
        CreateBucketMetadataTableConfiguration:          POST   Bucket,  Write,  Commit,                        Document, ["metadataTable"], "s3:CreateBucketMetadataTableConfiguration" => unbuilt::answer;
        DeleteBucketMetadataTableConfiguration:          DELETE Bucket,  Delete, Commit,                        Nothing,  ["metadataTable"], "s3:DeleteBucketMetadataTableConfiguration" => unbuilt::answer;
        UpdateBucketMetadataAnnotationTableConfiguration: PUT   Bucket,  Write,  Commit,                        Document, ["metadataAnnotationTable"], "s3:UpdateBucketMetadataAnnotationTableConfiguration" => unbuilt::answer;
        UpdateBucketMetadataInventoryTableConfiguration: PUT    Bucket,  Write,  Commit,                        Document, ["metadataInventoryTable"], "s3:UpdateBucketMetadataInventoryTableConfiguration" => unbuilt::answer;
        UpdateBucketMetadataJournalTableConfiguration:   PUT    Bucket,  Write,  Commit,                        Document, ["metadataJournalTable"], "s3:UpdateBucketMetadataJournalTableConfiguration" => unbuilt::answer;
        PostObject:                                      POST   Bucket,  Write,  Store,                         Bytes,    [], "s3:PutObject" => post_object::answer;
        GetPart:                                         GET    Object,  Read,   Look,                          Nothing,  ["part", "partNumber", "uploadId"], "s3:GetObject" => unbuilt::answer;
        ListObjectAnnotations:                           GET    Object,  List,   Page("max-annotation-results"), Nothing, ["annotation", "versionId?"], "s3:ListObjectAnnotations" => unbuilt::answer;
        GetObjectAnnotation:                             GET    Object,  Read,   Look,                          Nothing,  ["annotation", "&annotationName", "versionId?"], "s3:GetObjectAnnotation" => unbuilt::answer;
        PutObjectAnnotation:                             PUT    Object,  Write,  Store,                         Bytes,    ["annotation", "versionId?"], "s3:PutObjectAnnotation" => unbuilt::answer;
        DeleteObjectAnnotation:                          DELETE Object,  Delete, Commit,                        Nothing,  ["annotation", "versionId?"], "s3:DeleteObjectAnnotation" => unbuilt::answer;
        RenameObject:                                    PUT    Object,  Write,  Commit,                        Nothing,  ["renameObject"], "s3:PutObject" => unbuilt::answer;
        RestoreObject:                                   POST   Object,  Write,  Commit,                        Document, ["restore", "versionId?"], "s3:RestoreObject" => restore_object::answer;
        SelectObjectContent:                             POST   Object,  Read,   Look,                          Document, ["select", "select-type?"], "s3:GetObject" => unbuilt::answer;
        GetObjectTorrent:                                GET    Object,  Read,   Look,                          Nothing,  ["torrent"], "s3:GetObject" => unbuilt::answer;
        WriteGetObjectResponse:                          POST   Bucket,  Write,  Store,                         Bytes,    ["x-amz-request-route"], "s3-object-lambda:WriteGetObjectResponse" => unbuilt::answer;
        CreateSession:                                   GET    Bucket,  Read,   Look,                          Nothing,  ["session"], "s3express:CreateSession" => unbuilt::answer;
        ListDirectoryBuckets:                            GET    Account, List,   Page("max-directory-buckets"), Nothing,  ["x-id=ListDirectoryBuckets"], "s3express:ListAllMyDirectoryBuckets" => unbuilt::answer;
    } };
}
