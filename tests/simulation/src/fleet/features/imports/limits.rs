//! The importer cannot depend on the cell, but must predict what a cell accepts. This file proves that their limits
//! agree.

use bulkhead_cell_limits as cell;
use bulkhead_import::limits as importer;

const _: () = {
    assert!(importer::USERS_MAX == cell::USERS_MAX);
    assert!(importer::GROUPS_MAX == cell::GROUPS_MAX);
    assert!(importer::POLICIES_MAX == cell::MANAGED_POLICIES_MAX);
    assert!(importer::GROUPS_PER_USER_MAX == cell::GROUPS_PER_USER_MAX);
    assert!(importer::KEYS_PER_USER_MAX == cell::CUSTOM_KEYS_PER_USER_MAX);
    assert!(importer::ATTACHED_POLICIES_MAX == cell::ATTACHED_POLICIES_MAX);
    assert!(importer::POLICY_BYTES_MAX == cell::MANAGED_POLICY_CHARACTERS_MAX);
    assert!(importer::BUCKET_POLICY_BYTES_MAX == cell::BUCKET_POLICY_BYTES_MAX);
    assert!(importer::NEWER_NONCURRENT_VERSIONS_MAX == cell::NEWER_NONCURRENT_VERSIONS_MAX);
    assert!(importer::PART_BYTES_MIN == cell::PART_BYTES_MIN);
    assert!(importer::PART_BYTES_MAX == cell::PART_BYTES_MAX);
    assert!(importer::PARTS_MAX == cell::PART_NUMBER_MAX as u64);
    assert!(importer::USER_METADATA_BYTES_MAX == cell::USER_METADATA_BYTES_MAX);
    assert!(importer::USER_METADATA_ENTRIES_MAX == cell::USER_METADATA_ENTRIES_MAX);
    assert!(importer::OBJECT_TAGS_MAX == cell::OBJECT_TAGS_MAX);
    assert!(importer::TAG_NAME_CHARACTERS_MAX == cell::TAG_KEY_CHARACTERS_MAX);
    assert!(importer::TAG_VALUE_CHARACTERS_MAX == cell::TAG_VALUE_CHARACTERS_MAX);
};
