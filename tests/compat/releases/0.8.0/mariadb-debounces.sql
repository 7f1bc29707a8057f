CREATE TABLE `postroom_audit` (
  `number` bigint(20) NOT NULL AUTO_INCREMENT,
  `at` bigint(20) NOT NULL,
  `actor` longtext NOT NULL,
  `action` longtext NOT NULL,
  `detail` longtext NOT NULL,
  `count` bigint(20) NOT NULL,
  PRIMARY KEY (`number`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_cancel` (
  `worker` varbinary(512) NOT NULL,
  `fingerprint` varbinary(16) NOT NULL,
  `actor` longtext NOT NULL,
  PRIMARY KEY (`worker`,`fingerprint`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;
CREATE TABLE `postroom_debounce` (
  `digest` binary(32) NOT NULL,
  `message_id` varbinary(255) NOT NULL,
  `expires_at` bigint(20) NOT NULL,
  PRIMARY KEY (`digest`),
  KEY `by_time` (`expires_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
insert into postroom_debounce (`digest`, `message_id`, `expires_at`) values (x'6f975c70548f4f55e5909e02304df5545294f3a7b2f478c25b55216effcb4bac', x'30316132663432662d313930352d373130612d386563342d656232376566383232663636', 1735736410123456);
insert into postroom_debounce (`digest`, `message_id`, `expires_at`) values (x'a0d1de2bb7d6abf89b0eca359e80541918890dd41af020a9303faf924398e453', x'30316132663432662d313862622d373161302d386364342d383564356463333662356461', 1735736410123456);
insert into postroom_debounce (`digest`, `message_id`, `expires_at`) values (x'bf9f590ce782f8870dabf59fd92b50aabc51d17d249c5f4e0974f0cdee3e20d1', x'30316132663432662d313865302d376537332d623038622d666339336461336334313261', 1735736410123456);
insert into postroom_debounce (`digest`, `message_id`, `expires_at`) values (x'c45f9aa46f070868f07139ea1489e0e6bc13e9aeb580ea3f38c7ed721bee6c82', x'30316132663432662d313932632d373363392d396665302d376137343937373534626263', 1735736410123456);
CREATE TABLE `postroom_failure` (
  `number` bigint(20) NOT NULL AUTO_INCREMENT,
  `failed_at` bigint(20) NOT NULL,
  `attempt` int(11) DEFAULT NULL,
  `message_key` binary(32) NOT NULL,
  `route` varbinary(255) NOT NULL,
  `outcome` varchar(16) NOT NULL,
  `error` longtext NOT NULL,
  PRIMARY KEY (`number`),
  KEY `by_message` (`message_key`),
  KEY `by_time` (`failed_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_inbox` (
  `message_key` binary(32) NOT NULL,
  `consumer` varbinary(255) NOT NULL,
  `message_id` text NOT NULL,
  `handled_at` bigint(20) NOT NULL,
  `nonce` bigint(20) NOT NULL DEFAULT 0,
  PRIMARY KEY (`message_key`,`consumer`),
  KEY `by_time` (`consumer`,`handled_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_lane` (
  `route` varbinary(255) NOT NULL,
  `number` tinyint(4) NOT NULL,
  `owner` varbinary(1024) DEFAULT NULL,
  `epoch` bigint(20) NOT NULL DEFAULT 0,
  PRIMARY KEY (`route`,`number`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_outbox` (
  `id` varbinary(255) NOT NULL,
  `route` varbinary(255) NOT NULL DEFAULT 'default',
  `seq` bigint(20) NOT NULL AUTO_INCREMENT,
  `lane` tinyint(4) NOT NULL,
  `state` enum('ready','scheduled','waiting','held','sent','dead') NOT NULL DEFAULT 'ready',
  `blocks` tinyint(4) NOT NULL DEFAULT 0,
  `attempts` int(11) NOT NULL DEFAULT 0,
  `version` bigint(20) DEFAULT NULL,
  `due_at` bigint(20) DEFAULT NULL,
  `deliver_at` bigint(20) DEFAULT NULL,
  `expires_at` bigint(20) DEFAULT NULL,
  `created_at` bigint(20) NOT NULL DEFAULT timestampdiff(MICROSECOND,'1970-01-01',utc_timestamp(6)),
  `settled_at` bigint(20) NOT NULL DEFAULT 0,
  `key` varbinary(1024) DEFAULT NULL,
  `type` longtext NOT NULL,
  `topic` longtext NOT NULL,
  `content_type` longtext NOT NULL DEFAULT 'application/json',
  `error` longtext DEFAULT NULL,
  `headers` longtext NOT NULL DEFAULT '{}',
  `payload` longblob NOT NULL,
  `size` bigint(20) GENERATED ALWAYS AS (octet_length(`payload`)) STORED,
  `key_state` enum('none','blocking','stored','early') GENERATED ALWAYS AS (case when `key` is null then 'none' when `blocks` = 1 then 'blocking' when left(`route`,6) <> _binary'inbox:' then 'none' when `state` = 'ready' then 'stored' when `state` = 'waiting' then 'early' else 'none' end) STORED,
  `unblock_at` bigint(20) GENERATED ALWAYS AS (case when `state` <> 'dead' then NULL when `blocks` = 1 and `expires_at` is not null then `expires_at` else 9223372036854775807 end) STORED,
  PRIMARY KEY (`id`,`route`),
  UNIQUE KEY `by_seq` (`seq`),
  KEY `by_state` (`state`,`settled_at`,`route`,`lane`,`due_at`,`seq`,`size`,`created_at`),
  KEY `by_key` (`key_state`,`key`,`route`,`seq`),
  KEY `by_unblock` (`unblock_at`,`route`,`seq`),
  CONSTRAINT `CONSTRAINT_1` CHECK (`lane` between 0 and 63 and `blocks` in (0,1) and octet_length(`id`) > 0),
  CONSTRAINT `CONSTRAINT_2` CHECK (`due_at` is not null = `state` in ('scheduled','waiting')),
  CONSTRAINT `CONSTRAINT_3` CHECK (`settled_at` <> 0 = `state` in ('sent','dead'))
) ENGINE=InnoDB AUTO_INCREMENT=5 DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432662d313862622d373161302d386364342d383564356463333662356461', x'696e626f783a7461736b73', 1, 29, 'scheduled', 0, 0, NULL, 1735736400123456, 1735736400123456, NULL, 1735732800123456, 0, x'6465626f756e63653a6130643164653262623764366162663839623065636133353965383035343139', 'postroom:tasks:index_page', 'postroom:tasks:index_page', 'application/json', NULL, '{\"task-module\":\"tests.compat.debounces\",\"debounce\":\"a0d1de2bb7d6abf89b0eca359e805419 01a2f42f-18bb-71a0-8cd4-85d5dc36b5da\"}', x'7b2270616765223a22706169643a37222c2265646974223a317d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432662d313865302d376537332d623038622d666339336461336334313261', x'696e626f783a7461736b73', 2, 23, 'scheduled', 0, 0, NULL, 1735736400123456, 1735736400123456, NULL, 1735732800123456, 0, x'6465626f756e63653a6266396635393063653738326638383730646162663539666439326235306161', 'postroom:tasks:index_page', 'postroom:tasks:index_page', 'application/json', NULL, '{\"task-module\":\"tests.compat.debounces\",\"debounce\":\"bf9f590ce782f8870dabf59fd92b50aa 01a2f42f-18e0-7e73-b08b-fc93da3c412a\"}', x'7b2270616765223a224bc3b66c6e20e6b3a8e6968720f09f93a6222c2265646974223a317d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432662d313930352d373130612d386563342d656232376566383232663636', x'696e626f783a7461736b73', 3, 53, 'scheduled', 0, 0, NULL, 1735736400123456, 1735736400123456, NULL, 1735732800123456, 0, x'6465626f756e63653a3666393735633730353438663466353565353930396530323330346466353534', 'postroom:tasks:index_page', 'postroom:tasks:index_page', 'application/json', NULL, '{\"task-module\":\"tests.compat.debounces\",\"debounce\":\"6f975c70548f4f55e5909e02304df554 01a2f42f-1905-710a-8ec4-eb27ef822f66\"}', x'7b2270616765223a2231303939353131363237373736222c2265646974223a317d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432662d313932632d373363392d396665302d376137343937373534626263', x'696e626f783a7461736b73', 4, 32, 'scheduled', 0, 0, NULL, 1735736400123456, 1735736400123456, NULL, 1735732800123456, 0, x'6465626f756e63653a6334356639616134366630373038363866303731333965613134383965306536', 'postroom:tasks:index_page', 'postroom:tasks:index_page', 'application/json', NULL, '{\"task-module\":\"tests.compat.debounces\",\"debounce\":\"c45f9aa46f070868f07139ea1489e0e6 01a2f42f-192c-73c9-9fe0-7a7497754bbc\"}', x'7b2270616765223a2230303030303030302d303030302d303030302d303030302d303030303030303030616263222c2265646974223a317d');
CREATE TABLE `postroom_position` (
  `seq` bigint(20) NOT NULL,
  `first_seq` bigint(20) NOT NULL,
  PRIMARY KEY (`seq`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
CREATE TABLE `postroom_relay` (
  `name` varbinary(1024) NOT NULL,
  `seen_at` bigint(20) NOT NULL,
  `lease` bigint(20) NOT NULL,
  `suspected_at` bigint(20) DEFAULT NULL,
  `routes` longtext NOT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_schedule` (
  `name` varbinary(255) NOT NULL,
  `consumer` varbinary(255) NOT NULL,
  `expression` varbinary(255) NOT NULL,
  `timezone` varbinary(255) NOT NULL,
  `last_tick` bigint(20) DEFAULT NULL,
  `next_tick` bigint(20) DEFAULT NULL,
  `created_at` bigint(20) NOT NULL,
  `covered_until` bigint(20) NOT NULL,
  `revision` bigint(20) NOT NULL,
  PRIMARY KEY (`consumer`,`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
CREATE TABLE `postroom_schema` (
  `version` int(11) NOT NULL,
  `name` varchar(255) NOT NULL,
  `applied_at` bigint(20) NOT NULL,
  PRIMARY KEY (`version`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_schema (`version`, `name`, `applied_at`) values (-5, '0005_workers', 1735732800123456);
insert into postroom_schema (`version`, `name`, `applied_at`) values (-4, '0004_unique_and_schedules', 1735732800123456);
insert into postroom_schema (`version`, `name`, `applied_at`) values (-3, '0003_servers', 1735732800123456);
insert into postroom_schema (`version`, `name`, `applied_at`) values (-2, '0002_positions', 1735732800123456);
insert into postroom_schema (`version`, `name`, `applied_at`) values (1, '0001_first_tables', 1735732800123456);
CREATE TABLE `postroom_server` (
  `consumer` varbinary(255) NOT NULL,
  `server` varbinary(512) NOT NULL,
  `previous` varbinary(512) DEFAULT NULL,
  `since` bigint(20) NOT NULL,
  PRIMARY KEY (`consumer`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
CREATE TABLE `postroom_start` (
  `consumer` varbinary(255) NOT NULL,
  `message_key` binary(32) NOT NULL,
  `message_id` text NOT NULL,
  `attempt` int(11) NOT NULL,
  `count` int(11) NOT NULL,
  `started_at` bigint(20) NOT NULL,
  PRIMARY KEY (`consumer`,`message_key`),
  KEY `by_time` (`started_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_unique` (
  `digest` binary(32) NOT NULL,
  `expires_at` bigint(20) NOT NULL,
  PRIMARY KEY (`digest`),
  KEY `by_time` (`expires_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
CREATE TABLE `postroom_version` (
  `consumer` varbinary(255) NOT NULL,
  `key_hash` binary(32) NOT NULL,
  `key` text NOT NULL,
  `version` bigint(20) DEFAULT NULL,
  `gapless` tinyint(4) NOT NULL,
  `changed_at` bigint(20) NOT NULL,
  PRIMARY KEY (`consumer`,`key_hash`),
  KEY `by_time` (`gapless`,`changed_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_worker` (
  `name` varbinary(512) NOT NULL,
  `seen_at` bigint(20) NOT NULL,
  `heartbeats` bigint(20) NOT NULL,
  `report` longtext NOT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;
