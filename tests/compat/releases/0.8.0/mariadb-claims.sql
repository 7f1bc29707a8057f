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
) ENGINE=InnoDB AUTO_INCREMENT=8 DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432662d313261322d376534632d613639642d656236376261626164376161', x'64656661756c74', 1, 59, 'ready', 0, 0, 7, NULL, NULL, NULL, 1735732800123456, 0, x'4bc3b66c6e', 'shop.order-placed', 'shop.order-placed', 'application/json', NULL, '{\"postroom-revision\":\"2\"}', x'7b2263697479223a224bc3b66c6e222c2276657273696f6e223a372c22637573746f6d6572223a2230303030303030302d303030302d303030302d303030302d303030303030303030303031222c22746f74616c223a22392e3930222c22706c616365645f6174223a22323032352d30312d30315431323a30303a30302e3132333435365a222c227369676e6174757265223a224150383d227d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432662d313263352d376135652d613237382d356133336161333862343139', x'64656661756c74', 2, 59, 'ready', 0, 0, 7, NULL, NULL, NULL, 1735732800123456, 0, x'4bc3b66c6e', 'shop.order-placed', 'shop.order-placed', 'application/json', NULL, '{\"postroom-revision\":\"2\"}', x'7b2263697479223a224bc3b66c6e222c2276657273696f6e223a372c22637573746f6d6572223a2230303030303030302d303030302d303030302d303030302d303030303030303030303031222c22746f74616c223a22392e3930222c22706c616365645f6174223a22323032352d30312d30315431323a30303a30302e3132333435365a222c227369676e6174757265223a224150383d227d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432662d313265382d376234382d383135612d366536396238666235653234', x'64656661756c74', 3, 59, 'ready', 0, 0, 7, NULL, NULL, NULL, 1735732800123456, 0, x'4bc3b66c6e', 'shop.order-placed', 'shop.order-placed', 'application/json', NULL, '{\"postroom-revision\":\"2\"}', x'7b2263697479223a224bc3b66c6e222c2276657273696f6e223a372c22637573746f6d6572223a2230303030303030302d303030302d303030302d303030302d303030303030303030303031222c22746f74616c223a22392e3930222c22706c616365645f6174223a22323032352d30312d30315431323a30303a30302e3132333435365a222c227369676e6174757265223a224150383d227d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432662d313330612d376363332d623563632d613930393032653766653635', x'64656661756c74', 4, 59, 'ready', 0, 0, 7, NULL, NULL, NULL, 1735732800123456, 0, x'4bc3b66c6e', 'shop.order-placed', 'shop.order-placed', 'application/json', NULL, '{\"postroom-revision\":\"2\"}', x'7b2263697479223a224bc3b66c6e222c2276657273696f6e223a372c22637573746f6d6572223a2230303030303030302d303030302d303030302d303030302d303030303030303030303031222c22746f74616c223a22392e3930222c22706c616365645f6174223a22323032352d30312d30315431323a30303a30302e3132333435365a222c227369676e6174757265223a224150383d227d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432662d313332662d376535302d623633362d646462636163376165326431', x'64656661756c74', 5, 59, 'ready', 0, 0, 7, NULL, NULL, NULL, 1735732800123456, 0, x'4bc3b66c6e', 'shop.order-placed', 'shop.order-placed', 'application/json', NULL, '{\"postroom-revision\":\"2\"}', x'7b2263697479223a224bc3b66c6e222c2276657273696f6e223a372c22637573746f6d6572223a2230303030303030302d303030302d303030302d303030302d303030303030303030303031222c22746f74616c223a22392e3930222c22706c616365645f6174223a22323032352d30312d30315431323a30303a30302e3132333435365a222c227369676e6174757265223a224150383d227d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432662d313335352d373235332d393762662d373239323361636339393030', x'64656661756c74', 6, 41, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, NULL, 'shop.größe', 'shop.größe', 'application/json', NULL, '{}', x'7b7d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132663432662d313337372d376437322d383632322d316336623739356337383635', x'696e626f783a7461736b73', 7, 32, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, NULL, 'postroom:tasks:remind', 'postroom:tasks:remind', 'application/json', NULL, '{}', x'7b7d');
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
insert into postroom_unique (`digest`, `expires_at`) values (x'f16f01b40944faf4e330e2d9457b95ea2109c7b21ee5b42ddef63319b73f32ad', 1735736400123456);
insert into postroom_unique (`digest`, `expires_at`) values (x'7a7f6782b6121196392c05726d9eaf1e59d27a5829a9f3ddef1a62967e7383ee', 1735819200123456);
insert into postroom_unique (`digest`, `expires_at`) values (x'9e85e739e6bd1ac56a63b5785c64246fb0f7775810d43d6481c19df680b0b369', 1735819200123456);
insert into postroom_unique (`digest`, `expires_at`) values (x'1e8d9760a0898538422f98f88f343f3eff252666d3cdb72960f501c4d7c66679', 1736337600123456);
insert into postroom_unique (`digest`, `expires_at`) values (x'5080c313bd7fc35fc6c967fbf1f4e4adcc9bd4737a0fe9ac2fbdb25838b0a935', 1736337600123456);
insert into postroom_unique (`digest`, `expires_at`) values (x'8394d7971c4b48d866a506887bc2ffb9e56e270c777eff2e79efaee28301ab9b', 1736337600123456);
insert into postroom_unique (`digest`, `expires_at`) values (x'b0ccad22ab6d3f4d77c7016cfa8e3c579c6f841a222e2715ad2f97b1e9c0f2db', 1736337600123456);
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
