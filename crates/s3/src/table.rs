//! The table of S3 API operations (calls), with one row for each, whether it is implemented or not. All code that
//! classifies calls is driven by this table.

/// Passes all rows to the macro `$use_rows`. [`crate::call`] generates [`crate::Call`] from them. The cell uses the
/// last column, which is the function that handles the call (`not_implemented::handle` if the call is not implemented).
///
/// - **path**: the resource that the path addresses: the account, a bucket or an object.
/// - **class**: the [`crate::CallClass`], which determines the account's rate limit that the call counts against.
/// - **work** and **body**: see [`crate::WorkKind`] and [`crate::BodyKind`].
/// - **selectors**: the query parameters and headers that identify the call. `"a=b"` is a parameter with that value,
///   `"&a"` a required parameter that is not a subresource, `"x-amz-a"` a header, and `"a?"` an optional parameter.
/// - **permission**: the IAM action.
#[macro_export]
macro_rules! calls {
    ($use_rows:ident) => { $use_rows! {
        // Columns: call, method, path, class, work, body, selectors, permission => handler
        ListBuckets:                        GET    Account, List,   ListPage("max-buckets"), Nothing,  [], "s3:ListAllMyBuckets" => list_buckets::handle;
        CreateBucket:                       PUT    Bucket,  Write,  Commit,                  Document, [], "s3:CreateBucket" => create_bucket::handle;
        HeadBucket:                         HEAD   Bucket,  Read,   Lookup,                  Nothing,  [], "s3:ListBucket" => head_bucket::handle;
        DeleteBucket:                       DELETE Bucket,  Delete, Commit,                  Nothing,  [], "s3:DeleteBucket" => delete_bucket::handle;
        ListObjects:                        GET    Bucket,  List,   ListPage("max-keys"),    Nothing,  [], "s3:ListBucket" => list_objects::handle;
        ListObjectsV2:                      GET    Bucket,  List,   ListPage("max-keys"),    Nothing,  ["list-type=2"], "s3:ListBucket" => list_objects_v2::handle;
        ListObjectVersions:                 GET    Bucket,  List,   ListPage("max-keys"),    Nothing,  ["versions"], "s3:ListBucketVersions" => list_object_versions::handle;
        DeleteObjects:                      POST   Bucket,  Delete, DeleteListedObjects,     Document, ["delete"], "s3:DeleteObject" => delete_objects::handle;
        PutObject:                          PUT    Object,  Write,  StoreBody,               Bytes,    ["bulkhead-delta?"], "s3:PutObject" => put_object::handle;
        CopyObject:                         PUT    Object,  Write,  Commit,                  Nothing,  ["x-amz-copy-source"], "s3:PutObject" => copy_object::handle;
        GetObject:                          GET    Object,  Read,   Lookup,                  Nothing,  ["partNumber?", "versionId?"], "s3:GetObject" => get_object::handle;
        HeadObject:                         HEAD   Object,  Read,   Lookup,                  Nothing,  ["partNumber?", "versionId?"], "s3:GetObject" => head_object::handle;
        GetObjectAttributes:                GET    Object,  Read,   Lookup,                  Nothing,  ["attributes", "versionId?"], "s3:GetObjectAttributes" => get_object_attributes::handle;
        DeleteObject:                       DELETE Object,  Delete, Commit,                  Nothing,  ["versionId?"], "s3:DeleteObject" => delete_object::handle;
        CreateMultipartUpload:              POST   Object,  Write,  Commit,                  Nothing,  ["uploads"], "s3:PutObject" => create_multipart_upload::handle;
        UploadPart:                         PUT    Object,  Write,  StoreBody,               Bytes,    ["partNumber", "uploadId", "bulkhead-delta?"], "s3:PutObject" => upload_part::handle;
        UploadPartCopy:                     PUT    Object,  Write,  Commit,                  Nothing,  ["partNumber", "uploadId", "x-amz-copy-source"], "s3:PutObject" => upload_part_copy::handle;
        CompleteMultipartUpload:            POST   Object,  Write,  AssembleParts,           Document, ["uploadId"], "s3:PutObject" => complete_multipart_upload::handle;
        AbortMultipartUpload:               DELETE Object,  Delete, Commit,                  Nothing,  ["uploadId"], "s3:AbortMultipartUpload" => abort_multipart_upload::handle;
        ListParts:                          GET    Object,  List,   ListPage("max-parts"),   Nothing,  ["uploadId"], "s3:ListMultipartUploadParts" => list_parts::handle;
        ListMultipartUploads:               GET    Bucket,  List,   ListPage("max-uploads"), Nothing,  ["uploads"], "s3:ListBucketMultipartUploads" => list_multipart_uploads::handle;
        GetBucketLocation:                  GET    Bucket,  Read,   Lookup,                  Nothing,  ["location"], "s3:GetBucketLocation" => get_bucket_location::handle;
        GetBucketAcl:                       GET    Bucket,  Read,   Lookup,                  Nothing,  ["acl"], "s3:GetBucketAcl" => acl::get_bucket_acl;
        GetObjectAcl:                       GET    Object,  Read,   Lookup,                  Nothing,  ["acl", "versionId?"], "s3:GetObjectAcl" => acl::get_object_acl;
        GetBucketVersioning:                GET    Bucket,  Read,   Lookup,                  Nothing,  ["versioning"], "s3:GetBucketVersioning" => versioning::get;
        GetBucketTagging:                   GET    Bucket,  Read,   Lookup,                  Nothing,  ["tagging"], "s3:GetBucketTagging" => tags::get_bucket_tags;
        ListTagsForResource:                GET    Object,  Read,   Lookup,                  Nothing,  ["x-amz-account-id"], "s3:ListTagsForResource" => resource_tags::list;
        TagResource:                        POST   Object,  Write,  Commit,                  Document, ["x-amz-account-id"], "s3:TagResource" => resource_tags::put;
        UntagResource:                      DELETE Object,  Delete, Commit,                  Nothing,  ["x-amz-account-id", "tagKeys?"], "s3:UntagResource" => resource_tags::remove;
        GetObjectTagging:                   GET    Object,  Read,   Lookup,                  Nothing,  ["tagging", "versionId?"], "s3:GetObjectTagging" => tags::get_object_tags;
        GetBucketPolicy:                    GET    Bucket,  Read,   Lookup,                  Nothing,  ["policy"], "s3:GetBucketPolicy" => policy::get;
        GetBucketPolicyStatus:              GET    Bucket,  Read,   Lookup,                  Nothing,  ["policyStatus"], "s3:GetBucketPolicyStatus" => policy::status;
        GetPublicAccessBlock:               GET    Bucket,  Read,   Lookup,                  Nothing,  ["publicAccessBlock"], "s3:GetBucketPublicAccessBlock" => public_access::get;
        GetBucketOwnershipControls:         GET    Bucket,  Read,   Lookup,                  Nothing,  ["ownershipControls"], "s3:GetBucketOwnershipControls" => ownership_controls::get;
        GetBucketCors:                      GET    Bucket,  Read,   Lookup,                  Nothing,  ["cors"], "s3:GetBucketCORS" => cors::get;
        GetBucketEncryption:                GET    Bucket,  Read,   Lookup,                  Nothing,  ["encryption"], "s3:GetEncryptionConfiguration" => bucket_encryption::get;
        GetBucketLifecycleConfiguration:    GET    Bucket,  Read,   Lookup,                  Nothing,  ["lifecycle"], "s3:GetLifecycleConfiguration" => lifecycle::get;
        GetObjectLockConfiguration:         GET    Bucket,  Read,   Lookup,                  Nothing,  ["object-lock"], "s3:GetBucketObjectLockConfiguration" => locks::get_configuration;
        GetBucketWebsite:                   GET    Bucket,  Read,   Lookup,                  Nothing,  ["website"], "s3:GetBucketWebsite" => website::get;
        GetBucketReplication:               GET    Bucket,  Read,   Lookup,                  Nothing,  ["replication"], "s3:GetReplicationConfiguration" => replication::get;
        GetBucketAccelerateConfiguration:   GET    Bucket,  Read,   Lookup,                  Nothing,  ["accelerate"], "s3:GetAccelerateConfiguration" => fixed_settings::get_acceleration;
        GetBucketLogging:                   GET    Bucket,  Read,   Lookup,                  Nothing,  ["logging"], "s3:GetBucketLogging" => logging::get;
        GetBucketNotificationConfiguration: GET    Bucket,  Read,   Lookup,                  Nothing,  ["notification"], "s3:GetBucketNotification" => notifications::get;
        ListenBucketNotification:           GET    Bucket,  Read,   Lookup,                  Nothing,  ["events"], "s3:ListenBucketNotification" => listen::handle;
        ListenNotification:                 GET    Account, Read,   Lookup,                  Nothing,  ["events"], "s3:ListAllMyBuckets" => listen::handle;
        GetBucketDeduplication:             GET    Bucket,  Read,   Lookup,                  Nothing,  ["deduplication"], "s3:GetBucketDeduplication" => deduplication::get;
        PutBucketDeduplication:             PUT    Bucket,  Write,  Commit,                  Document, ["deduplication"], "s3:PutBucketDeduplication" => deduplication::put;
        GetBucketQuota:                     GET    Bucket,  Read,   Lookup,                  Nothing,  ["bucket-quota"], "admin:GetBucketQuota" => quota::get;
        PutBucketQuota:                     PUT    Bucket,  Write,  Commit,                  Document, ["bucket-quota"], "admin:SetBucketQuota" => quota::put;
        ListDeletedObjects:                 GET    Bucket,  List,   ListPage("max-keys"),    Nothing,  ["undo-log"], "s3:ListBucketVersions" => list_deleted_objects::handle;
        GetAccountUsage:                    GET    Account, List,   ListPage("max-buckets"), Nothing,  ["account-usage"], "s3:GetAccountUsage" => get_account_usage::handle;
        // Bulkhead's extensions for the `bulkhead import` command.
        GetBucketImport:                    GET    Bucket,  Read,   Lookup,                  Nothing,  ["import-state"], "s3:GetBucketVersioning" => import::get_state;
        PutBucketImport:                    PUT    Bucket,  Write,  Commit,                  Document, ["import-state"], "s3:PutBucketVersioning" => import::put_state;
        ListImportedVersions:               GET    Bucket,  List,   ListPage("max-keys"),    Nothing,  ["import-versions"], "s3:ListBucketVersions" => import::list_versions;
        ListImportExpirations:              GET    Bucket,  List,   ListPage("max-keys"),    Nothing,  ["import-expirations"], "s3:ListBucketVersions" => import_expirations::handle;
        // Bulkhead's extensions for the `bulkhead archive` command.
        ListPieces:                         GET    Object,  Read,   Lookup,                  Nothing,  ["bulkhead-pieces"], "s3:GetObject" => archive::list_pieces;
        GetPieceFilter:                     GET    Bucket,  Read,   Lookup,                  Nothing,  ["bulkhead-filter"], "s3:GetPieceFilter" => archive::get_piece_filter;
        FindPieces:                         POST   Bucket,  Read,   Lookup,                  Document, ["bulkhead-find"], "s3:GetObject" => archive::find_pieces;
        GetObjects:                         POST   Bucket,  Read,   Lookup,                  Document, ["bulkhead-get"], "s3:GetObject" => archive::get;
        PutObjects:                         POST   Bucket,  Write,  Commit,                  Document, ["bulkhead-put"], "s3:PutObject" => archive::put;
        CopyObjects:                        POST   Bucket,  Write,  Commit,                  Document, ["bulkhead-copy"], "s3:PutObject" => archive::copy;
        // Each of these rows stands for many actions of another service. The action's name is in the body, the URL or a
        // header. `IdentityQuery` and `IdentityQueryInUrl` cover the IAM and STS actions in `actions.rs`, and
        // `KeyManagement` covers KMS.
        IdentityQuery:                      POST   Account, Write,  Commit,                  Document, [], "iam:*" => query::handle;
        IdentityQueryInUrl:                 GET    Account, Write,  Commit,                  Nothing,  ["&Action"], "iam:*" => query::handle;
        KeyManagement:                      POST   Account, Write,  Commit,                  Document, ["x-amz-target"], "kms:*" => kms::handle;
        Sqs:                                POST   Account, Write,  Commit,                  Document, [], "sqs:*" => sqs::handle;
        SqsReceive:                         POST   Account, Write,  Commit,                  Document, [], "sqs:ReceiveMessage" => sqs::handle;
        Sns:                                POST   Account, Write,  Commit,                  Document, [], "sns:*" => sns::handle;
        // All calls of MinIO's admin API, with any method. `minio.rs` recognises them by their path.
        MinioAdmin:                         POST   Account, Write,  Commit,                  Document, [], "admin:*" => minio_admin::handle;

        PutBucketAcl:                                    PUT    Bucket,  Write,  Commit,                  Document, ["acl"], "s3:PutBucketAcl" => acl::put_bucket_acl;
        PutObjectAcl:                                    PUT    Object,  Write,  Commit,                  Document, ["acl", "versionId?"], "s3:PutObjectAcl" => acl::put_object_acl;
        PutBucketVersioning:                             PUT    Bucket,  Write,  Commit,                  Document, ["versioning"], "s3:PutBucketVersioning" => versioning::put;
        PutBucketTagging:                                PUT    Bucket,  Write,  Commit,                  Document, ["tagging"], "s3:PutBucketTagging" => tags::put_bucket_tags;
        DeleteBucketTagging:                             DELETE Bucket,  Delete, Commit,                  Nothing,  ["tagging"], "s3:PutBucketTagging" => tags::delete_bucket_tags;
        PutObjectTagging:                                PUT    Object,  Write,  Commit,                  Document, ["tagging", "versionId?"], "s3:PutObjectTagging" => tags::put_object_tags;
        DeleteObjectTagging:                             DELETE Object,  Delete, Commit,                  Nothing,  ["tagging", "versionId?"], "s3:DeleteObjectTagging" => tags::delete_object_tags;
        PutBucketPolicy:                                 PUT    Bucket,  Write,  Commit,                  Document, ["policy"], "s3:PutBucketPolicy" => policy::put;
        DeleteBucketPolicy:                              DELETE Bucket,  Delete, Commit,                  Nothing,  ["policy"], "s3:DeleteBucketPolicy" => policy::delete;
        PutPublicAccessBlock:                            PUT    Bucket,  Write,  Commit,                  Document, ["publicAccessBlock"], "s3:PutBucketPublicAccessBlock" => public_access::put;
        DeletePublicAccessBlock:                         DELETE Bucket,  Delete, Commit,                  Nothing,  ["publicAccessBlock"], "s3:PutBucketPublicAccessBlock" => public_access::delete;
        PutBucketOwnershipControls:                      PUT    Bucket,  Write,  Commit,                  Document, ["ownershipControls"], "s3:PutBucketOwnershipControls" => ownership_controls::put;
        DeleteBucketOwnershipControls:                   DELETE Bucket,  Delete, Commit,                  Nothing,  ["ownershipControls"], "s3:PutBucketOwnershipControls" => ownership_controls::delete;
        PutBucketCors:                                   PUT    Bucket,  Write,  Commit,                  Document, ["cors"], "s3:PutBucketCORS" => cors::put;
        DeleteBucketCors:                                DELETE Bucket,  Delete, Commit,                  Nothing,  ["cors"], "s3:PutBucketCORS" => cors::delete;
        PutBucketEncryption:                             PUT    Bucket,  Write,  Commit,                  Document, ["encryption"], "s3:PutEncryptionConfiguration" => bucket_encryption::put;
        DeleteBucketEncryption:                          DELETE Bucket,  Delete, Commit,                  Nothing,  ["encryption"], "s3:PutEncryptionConfiguration" => bucket_encryption::delete;
        UpdateObjectEncryption:                          PUT    Object,  Write,  Commit,                  Document, ["encryption", "versionId?"], "s3:UpdateObjectEncryption" => not_implemented::handle;
        PutBucketLifecycleConfiguration:                 PUT    Bucket,  Write,  Commit,                  Document, ["lifecycle"], "s3:PutLifecycleConfiguration" => lifecycle::put;
        DeleteBucketLifecycle:                           DELETE Bucket,  Delete, Commit,                  Nothing,  ["lifecycle"], "s3:PutLifecycleConfiguration" => lifecycle::delete;
        PutObjectLockConfiguration:                      PUT    Bucket,  Write,  Commit,                  Document, ["object-lock"], "s3:PutBucketObjectLockConfiguration" => locks::put_configuration;
        GetObjectRetention:                              GET    Object,  Read,   Lookup,                  Nothing,  ["retention", "versionId?"], "s3:GetObjectRetention" => locks::get_retention;
        PutObjectRetention:                              PUT    Object,  Write,  Commit,                  Document, ["retention", "versionId?"], "s3:PutObjectRetention" => locks::put_retention;
        GetObjectLegalHold:                              GET    Object,  Read,   Lookup,                  Nothing,  ["legal-hold", "versionId?"], "s3:GetObjectLegalHold" => locks::get_legal_hold;
        PutObjectLegalHold:                              PUT    Object,  Write,  Commit,                  Document, ["legal-hold", "versionId?"], "s3:PutObjectLegalHold" => locks::put_legal_hold;
        PutBucketWebsite:                                PUT    Bucket,  Write,  Commit,                  Document, ["website"], "s3:PutBucketWebsite" => website::put;
        DeleteBucketWebsite:                             DELETE Bucket,  Delete, Commit,                  Nothing,  ["website"], "s3:DeleteBucketWebsite" => website::delete;
        PutBucketReplication:                            PUT    Bucket,  Write,  Commit,                  Document, ["replication"], "s3:PutReplicationConfiguration" => replication::put;
        DeleteBucketReplication:                         DELETE Bucket,  Delete, Commit,                  Nothing,  ["replication"], "s3:PutReplicationConfiguration" => replication::delete;
        PutBucketAccelerateConfiguration:                PUT    Bucket,  Write,  Commit,                  Document, ["accelerate"], "s3:PutAccelerateConfiguration" => fixed_settings::put_acceleration;
        PutBucketLogging:                                PUT    Bucket,  Write,  Commit,                  Document, ["logging"], "s3:PutBucketLogging" => logging::put;
        PutBucketNotificationConfiguration:              PUT    Bucket,  Write,  Commit,                  Document, ["notification"], "s3:PutBucketNotification" => notifications::put;
        GetBucketRequestPayment:                         GET    Bucket,  Read,   Lookup,                  Nothing,  ["requestPayment"], "s3:GetBucketRequestPayment" => fixed_settings::get_request_payment;
        PutBucketRequestPayment:                         PUT    Bucket,  Write,  Commit,                  Document, ["requestPayment"], "s3:PutBucketRequestPayment" => fixed_settings::put_request_payment;
        GetBucketDefaultStorageClass:                    GET    Bucket,  Read,   Lookup,                  Nothing,  ["default-storage-class"], "s3:GetBucketDefaultStorageClass" => fixed_settings::get_default_storage_class;
        PutBucketDefaultStorageClass:                    PUT    Bucket,  Write,  Commit,                  Document, ["default-storage-class"], "s3:PutBucketDefaultStorageClass" => not_implemented::handle;
        GetBucketAbac:                                   GET    Bucket,  Read,   Lookup,                  Nothing,  ["abac"], "s3:GetBucketAbac" => not_implemented::handle;
        PutBucketAbac:                                   PUT    Bucket,  Write,  Commit,                  Document, ["abac"], "s3:PutBucketAbac" => not_implemented::handle;
        ListBucketAnalyticsConfigurations:               GET    Bucket,  Read,   Lookup,                  Nothing,  ["analytics"], "s3:GetAnalyticsConfiguration" => not_implemented::handle;
        GetBucketAnalyticsConfiguration:                 GET    Bucket,  Read,   Lookup,                  Nothing,  ["analytics", "&id"], "s3:GetAnalyticsConfiguration" => not_implemented::handle;
        PutBucketAnalyticsConfiguration:                 PUT    Bucket,  Write,  Commit,                  Document, ["analytics"], "s3:PutAnalyticsConfiguration" => not_implemented::handle;
        DeleteBucketAnalyticsConfiguration:              DELETE Bucket,  Delete, Commit,                  Nothing,  ["analytics"], "s3:PutAnalyticsConfiguration" => not_implemented::handle;
        ListBucketIntelligentTieringConfigurations:      GET    Bucket,  Read,   Lookup,                  Nothing,  ["intelligent-tiering"], "s3:GetIntelligentTieringConfiguration" => not_implemented::handle;
        GetBucketIntelligentTieringConfiguration:        GET    Bucket,  Read,   Lookup,                  Nothing,  ["intelligent-tiering", "&id"], "s3:GetIntelligentTieringConfiguration" => not_implemented::handle;
        PutBucketIntelligentTieringConfiguration:        PUT    Bucket,  Write,  Commit,                  Document, ["intelligent-tiering"], "s3:PutIntelligentTieringConfiguration" => not_implemented::handle;
        DeleteBucketIntelligentTieringConfiguration:     DELETE Bucket,  Delete, Commit,                  Nothing,  ["intelligent-tiering"], "s3:PutIntelligentTieringConfiguration" => not_implemented::handle;
        ListBucketInventoryConfigurations:               GET    Bucket,  Read,   Lookup,                  Nothing,  ["inventory"], "s3:GetInventoryConfiguration" => not_implemented::handle;
        GetBucketInventoryConfiguration:                 GET    Bucket,  Read,   Lookup,                  Nothing,  ["inventory", "&id"], "s3:GetInventoryConfiguration" => not_implemented::handle;
        PutBucketInventoryConfiguration:                 PUT    Bucket,  Write,  Commit,                  Document, ["inventory"], "s3:PutInventoryConfiguration" => not_implemented::handle;
        DeleteBucketInventoryConfiguration:              DELETE Bucket,  Delete, Commit,                  Nothing,  ["inventory"], "s3:PutInventoryConfiguration" => not_implemented::handle;
        ListBucketMetricsConfigurations:                 GET    Bucket,  Read,   Lookup,                  Nothing,  ["metrics"], "s3:GetMetricsConfiguration" => not_implemented::handle;
        GetBucketMetricsConfiguration:                   GET    Bucket,  Read,   Lookup,                  Nothing,  ["metrics", "&id"], "s3:GetMetricsConfiguration" => not_implemented::handle;
        PutBucketMetricsConfiguration:                   PUT    Bucket,  Write,  Commit,                  Document, ["metrics"], "s3:PutMetricsConfiguration" => not_implemented::handle;
        DeleteBucketMetricsConfiguration:                DELETE Bucket,  Delete, Commit,                  Nothing,  ["metrics"], "s3:PutMetricsConfiguration" => not_implemented::handle;
        GetBucketMetadataConfiguration:                  GET    Bucket,  Read,   Lookup,                  Nothing,  ["metadataConfiguration"], "s3:GetBucketMetadataTableConfiguration" => not_implemented::handle;
        CreateBucketMetadataConfiguration:               POST   Bucket,  Write,  Commit,                  Document, ["metadataConfiguration"], "s3:CreateBucketMetadataTableConfiguration" => not_implemented::handle;
        DeleteBucketMetadataConfiguration:               DELETE Bucket,  Delete, Commit,                  Nothing,  ["metadataConfiguration"], "s3:DeleteBucketMetadataTableConfiguration" => not_implemented::handle;
        GetBucketMetadataTableConfiguration:             GET    Bucket,  Read,   Lookup,                  Nothing,  ["metadataTable"], "s3:GetBucketMetadataTableConfiguration" => not_implemented::handle;
        CreateBucketMetadataTableConfiguration:          POST   Bucket,  Write,  Commit,                  Document, ["metadataTable"], "s3:CreateBucketMetadataTableConfiguration" => not_implemented::handle;
        DeleteBucketMetadataTableConfiguration:          DELETE Bucket,  Delete, Commit,                  Nothing,  ["metadataTable"], "s3:DeleteBucketMetadataTableConfiguration" => not_implemented::handle;
        UpdateBucketMetadataAnnotationTableConfiguration: PUT   Bucket,  Write,  Commit,                  Document, ["metadataAnnotationTable"], "s3:UpdateBucketMetadataAnnotationTableConfiguration" => not_implemented::handle;
        UpdateBucketMetadataInventoryTableConfiguration: PUT    Bucket,  Write,  Commit,                  Document, ["metadataInventoryTable"], "s3:UpdateBucketMetadataInventoryTableConfiguration" => not_implemented::handle;
        UpdateBucketMetadataJournalTableConfiguration:   PUT    Bucket,  Write,  Commit,                  Document, ["metadataJournalTable"], "s3:UpdateBucketMetadataJournalTableConfiguration" => not_implemented::handle;
        PostObject:                                      POST   Bucket,  Write,  StoreBody,               Bytes,    [], "s3:PutObject" => post_object::handle;
        GetPart:                                         GET    Object,  Read,   Lookup,                  Nothing,  ["part", "partNumber", "uploadId"], "s3:GetObject" => not_implemented::handle;
        ListObjectAnnotations:                           GET    Object,  List,   ListPage("max-annotation-results"), Nothing, ["annotation", "versionId?"], "s3:ListObjectAnnotations" => not_implemented::handle;
        GetObjectAnnotation:                             GET    Object,  Read,   Lookup,                  Nothing,  ["annotation", "&annotationName", "versionId?"], "s3:GetObjectAnnotation" => not_implemented::handle;
        PutObjectAnnotation:                             PUT    Object,  Write,  StoreBody,               Bytes,    ["annotation", "versionId?"], "s3:PutObjectAnnotation" => not_implemented::handle;
        DeleteObjectAnnotation:                          DELETE Object,  Delete, Commit,                  Nothing,  ["annotation", "versionId?"], "s3:DeleteObjectAnnotation" => not_implemented::handle;
        RenameObject:                                    PUT    Object,  Write,  Commit,                  Nothing,  ["renameObject"], "s3:PutObject" => not_implemented::handle;
        RestoreObject:                                   POST   Object,  Write,  Commit,                  Document, ["restore", "versionId?"], "s3:RestoreObject" => restore_object::handle;
        SelectObjectContent:                             POST   Object,  Read,   Lookup,                  Document, ["select", "select-type?"], "s3:GetObject" => not_implemented::handle;
        GetObjectTorrent:                                GET    Object,  Read,   Lookup,                  Nothing,  ["torrent"], "s3:GetObject" => not_implemented::handle;
        WriteGetObjectResponse:                          POST   Bucket,  Write,  StoreBody,               Bytes,    ["x-amz-request-route"], "s3-object-lambda:WriteGetObjectResponse" => not_implemented::handle;
        CreateSession:                                   GET    Bucket,  Read,   Lookup,                  Nothing,  ["session"], "s3express:CreateSession" => not_implemented::handle;
        ListDirectoryBuckets:                            GET    Account, List,   ListPage("max-directory-buckets"), Nothing,  ["x-id=ListDirectoryBuckets"], "s3express:ListAllMyDirectoryBuckets" => not_implemented::handle;
    } };
}
