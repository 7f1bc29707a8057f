CREATE TABLE `postroom_audit` (
  `number` bigint NOT NULL AUTO_INCREMENT,
  `at` bigint NOT NULL,
  `actor` longtext COLLATE utf8mb4_bin NOT NULL,
  `action` longtext COLLATE utf8mb4_bin NOT NULL,
  `detail` longtext COLLATE utf8mb4_bin NOT NULL,
  `count` bigint NOT NULL,
  PRIMARY KEY (`number`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_cancel` (
  `worker` varbinary(512) NOT NULL,
  `fingerprint` varbinary(16) NOT NULL,
  `actor` longtext COLLATE utf8mb4_bin NOT NULL,
  PRIMARY KEY (`worker`,`fingerprint`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;
insert into postroom_cancel (`worker`, `fingerprint`, `actor`) values (x'7765622d312d3431322d3031323361626364', x'31626435373938643936376438626263', 'Zoë');
CREATE TABLE `postroom_debounce` (
  `digest` binary(32) NOT NULL,
  `message_id` varbinary(255) NOT NULL,
  `expires_at` bigint NOT NULL,
  PRIMARY KEY (`digest`),
  KEY `by_time` (`expires_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;
CREATE TABLE `postroom_failure` (
  `number` bigint NOT NULL AUTO_INCREMENT,
  `failed_at` bigint NOT NULL,
  `attempt` int DEFAULT NULL,
  `message_key` binary(32) NOT NULL,
  `route` varbinary(255) NOT NULL,
  `outcome` varchar(16) COLLATE utf8mb4_bin NOT NULL,
  `error` longtext COLLATE utf8mb4_bin NOT NULL,
  PRIMARY KEY (`number`),
  KEY `by_message` (`message_key`),
  KEY `by_time` (`failed_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_inbox` (
  `message_key` binary(32) NOT NULL,
  `consumer` varbinary(255) NOT NULL,
  `message_id` text COLLATE utf8mb4_bin NOT NULL,
  `handled_at` bigint NOT NULL,
  `nonce` bigint NOT NULL DEFAULT '0',
  PRIMARY KEY (`message_key`,`consumer`),
  KEY `by_time` (`consumer`,`handled_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_lane` (
  `route` varbinary(255) NOT NULL,
  `number` tinyint NOT NULL,
  `owner` varbinary(1024) DEFAULT NULL,
  `epoch` bigint NOT NULL DEFAULT '0',
  PRIMARY KEY (`route`,`number`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 0, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 1, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 2, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 3, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 4, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 5, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 6, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 7, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 8, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 9, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 10, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 11, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 12, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 13, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 14, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 15, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 16, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 17, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 18, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 19, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 20, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 21, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 22, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 23, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 24, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 25, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 26, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 27, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 28, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 29, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 30, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 31, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 32, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 33, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 34, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 35, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 36, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 37, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 38, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 39, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 40, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 41, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 42, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 43, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 44, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 45, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 46, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 47, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 48, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 49, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 50, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 51, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 52, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 53, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 54, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 55, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 56, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 57, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 58, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 59, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 60, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 61, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 62, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a62696c6c696e67', 63, NULL, 2);
CREATE TABLE `postroom_outbox` (
  `id` varbinary(255) NOT NULL,
  `route` varbinary(255) NOT NULL DEFAULT 'default',
  `seq` bigint NOT NULL AUTO_INCREMENT,
  `lane` tinyint NOT NULL,
  `state` enum('ready','scheduled','waiting','held','sent','dead') COLLATE utf8mb4_bin NOT NULL DEFAULT 'ready',
  `blocks` tinyint NOT NULL DEFAULT '0',
  `attempts` int NOT NULL DEFAULT '0',
  `version` bigint DEFAULT NULL,
  `due_at` bigint DEFAULT NULL,
  `deliver_at` bigint DEFAULT NULL,
  `expires_at` bigint DEFAULT NULL,
  `created_at` bigint NOT NULL DEFAULT (timestampdiff(MICROSECOND,_utf8mb4'1970-01-01',utc_timestamp(6))),
  `settled_at` bigint NOT NULL DEFAULT '0',
  `key` varbinary(1024) DEFAULT NULL,
  `type` longtext COLLATE utf8mb4_bin NOT NULL,
  `topic` longtext COLLATE utf8mb4_bin NOT NULL,
  `content_type` longtext COLLATE utf8mb4_bin NOT NULL DEFAULT (_utf8mb4'application/json'),
  `error` longtext COLLATE utf8mb4_bin,
  `headers` longtext COLLATE utf8mb4_bin NOT NULL DEFAULT (_utf8mb4'{}'),
  `payload` longblob NOT NULL,
  `size` bigint GENERATED ALWAYS AS (length(`payload`)) STORED,
  `key_state` enum('none','blocking','stored','early') COLLATE utf8mb4_bin GENERATED ALWAYS AS ((case when (`key` is null) then _utf8mb4'none' when (`blocks` = 1) then _utf8mb4'blocking' when (left(`route`,6) <> _binary'inbox:') then _utf8mb4'none' when (`state` = _utf8mb4'ready') then _utf8mb4'stored' when (`state` = _utf8mb4'waiting') then _utf8mb4'early' else _utf8mb4'none' end)) STORED,
  `unblock_at` bigint GENERATED ALWAYS AS ((case when (`state` <> _utf8mb4'dead') then NULL when ((`blocks` = 1) and (`expires_at` is not null)) then `expires_at` else 9223372036854775807 end)) STORED,
  PRIMARY KEY (`id`,`route`),
  UNIQUE KEY `by_seq` (`seq`),
  KEY `by_state` (`state`,`settled_at`,`route`,`lane`,`due_at`,`seq`,`size`,`created_at`),
  KEY `by_key` (`key_state`,`key`,`route`,`seq`),
  KEY `by_unblock` (`unblock_at`,`route`,`seq`),
  CONSTRAINT `postroom_outbox_chk_1` CHECK (((`lane` between 0 and 63) and (`blocks` in (0,1)) and (length(`id`) > 0))),
  CONSTRAINT `postroom_outbox_chk_2` CHECK (((`due_at` is not null) = (`state` in (_utf8mb4'scheduled',_utf8mb4'waiting')))),
  CONSTRAINT `postroom_outbox_chk_3` CHECK (((`settled_at` <> 0) = (`state` in (_utf8mb4'sent',_utf8mb4'dead'))))
) ENGINE=InnoDB AUTO_INCREMENT=4 DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d353830383433643033643232', x'696e626f783a62696c6c696e67', 3, 62, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, x'5ac3bc72696368', 'shop.order-placed', 'orders', 'application/x-order', NULL, '{\"name\":\"other-key\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff806f746865722d6b6579');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d623766303634363864636564', x'696e626f783a62696c6c696e67', 2, 59, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, x'4bc3b66c6e', 'shop.order-placed', 'orders', 'application/x-order', NULL, '{\"name\":\"same-key\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff8073616d652d6b6579');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30313934323162632d616137622d373030302d383030302d666336366630323163363764', x'696e626f783a62696c6c696e67', 1, 59, 'waiting', 1, 0, NULL, 1735736400123456, NULL, NULL, 1735732800123456, 0, x'4bc3b66c6e', 'shop.order-placed', 'orders', 'application/x-order', 'its handler is still running in web-1-412-0123abcd', '{\"name\":\"long\",\"note\":\"grüß \\\"dich\\\"\"}', x'00ff806c6f6e67');
CREATE TABLE `postroom_position` (
  `seq` bigint NOT NULL,
  `first_seq` bigint NOT NULL,
  PRIMARY KEY (`seq`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;
CREATE TABLE `postroom_relay` (
  `name` varbinary(1024) NOT NULL,
  `seen_at` bigint NOT NULL,
  `lease` bigint NOT NULL,
  `suspected_at` bigint DEFAULT NULL,
  `routes` longtext COLLATE utf8mb4_bin NOT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_relay (`name`, `seen_at`, `lease`, `suspected_at`, `routes`) values (x'', 0, 0, NULL, '{}');
CREATE TABLE `postroom_schedule` (
  `name` varbinary(255) NOT NULL,
  `consumer` varbinary(255) NOT NULL,
  `expression` varbinary(255) NOT NULL,
  `timezone` varbinary(255) NOT NULL,
  `last_tick` bigint DEFAULT NULL,
  `next_tick` bigint DEFAULT NULL,
  `created_at` bigint NOT NULL,
  `covered_until` bigint NOT NULL,
  `revision` bigint NOT NULL,
  PRIMARY KEY (`consumer`,`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;
CREATE TABLE `postroom_schema` (
  `version` int NOT NULL,
  `name` varchar(255) COLLATE utf8mb4_bin NOT NULL,
  `applied_at` bigint NOT NULL,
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
  `since` bigint NOT NULL,
  PRIMARY KEY (`consumer`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;
CREATE TABLE `postroom_start` (
  `consumer` varbinary(255) NOT NULL,
  `message_key` binary(32) NOT NULL,
  `message_id` text COLLATE utf8mb4_bin NOT NULL,
  `attempt` int NOT NULL,
  `count` int NOT NULL,
  `started_at` bigint NOT NULL,
  PRIMARY KEY (`consumer`,`message_key`),
  KEY `by_time` (`started_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_unique` (
  `digest` binary(32) NOT NULL,
  `expires_at` bigint NOT NULL,
  PRIMARY KEY (`digest`),
  KEY `by_time` (`expires_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;
CREATE TABLE `postroom_version` (
  `consumer` varbinary(255) NOT NULL,
  `key_hash` binary(32) NOT NULL,
  `key` text COLLATE utf8mb4_bin NOT NULL,
  `version` bigint DEFAULT NULL,
  `gapless` tinyint NOT NULL,
  `changed_at` bigint NOT NULL,
  PRIMARY KEY (`consumer`,`key_hash`),
  KEY `by_time` (`gapless`,`changed_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
CREATE TABLE `postroom_worker` (
  `name` varbinary(512) NOT NULL,
  `seen_at` bigint NOT NULL,
  `heartbeats` bigint NOT NULL,
  `report` longtext COLLATE utf8mb4_bin NOT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;
insert into postroom_worker (`name`, `seen_at`, `heartbeats`, `report`) values (x'7765622d312d3431322d3031323361626364', 1735732800123456, 1, '{\"name\":\"web-1-412-0123abcd\",\"consumer\":\"billing\",\"host\":\"web-1\",\"pid\":412,\"version\":\"0.5.0\",\"concurrency\":8,\"state\":\"stopping\",\"started_at\":3600.0,\"seen_at\":0.0,\"valid_seconds\":3600.0,\"handlers\":[{\"type\":\"shop.order-placed\",\"handler\":\"export\",\"since\":3600.0,\"succeeded\":3,\"failed\":2,\"total_seconds\":7.5,\"max_seconds\":4.25,\"last_success_at\":90.5,\"last_failure_at\":1800.0,\"last_error\":\"KeyError\",\"last_failed_id\":\"019421bc-aa7b-7000-8000-5d28a90f4498\",\"module\":\"shop.tasks\"}],\"running\":[{\"message_id\":\"019421bc-aa7b-7000-8000-fc66f021c67d\",\"type\":\"shop.order-placed\",\"handler\":\"export\",\"key\":\"K\\u00f6ln\",\"attempt\":1,\"started_at\":90.5,\"progress\":\"Seite 7 \\\"\\u6ce8\\u6587\\\"\",\"limit\":600.0,\"cancelled_by\":null}],\"finished\":[{\"fingerprint\":\"1fbe9c7bdd456313\",\"type\":\"shop.order-placed\",\"handler\":\"export\",\"outcome\":\"succeeded\",\"finished_at\":90.5,\"seconds\":1.5},{\"fingerprint\":\"00741dffa0b015dd\",\"type\":\"shop.order-placed\",\"handler\":\"export\",\"outcome\":\"failed\",\"finished_at\":90.5,\"seconds\":1.5},{\"fingerprint\":\"42f1ca097f02bcb1\",\"type\":\"shop.order-placed\",\"handler\":\"export\",\"outcome\":\"cancelled\",\"finished_at\":90.5,\"seconds\":1.5},{\"fingerprint\":\"474527011a225047\",\"type\":\"shop.order-placed\",\"handler\":\"export\",\"outcome\":\"interrupted\",\"finished_at\":90.5,\"seconds\":1.5}],\"awaiting_turn\":[],\"cancellations\":null,\"cancelling\":[],\"rate\":0,\"bottleneck\":null,\"is_standing_by\":false,\"skipped\":[],\"rules\":[],\"effects\":null,\"last_effect_at\":null,\"history\":[],\"pausing\":[],\"delays_starts\":true}');
insert into postroom_worker (`name`, `seen_at`, `heartbeats`, `report`) values (x'7765622d322d3431322d3435363763646566', 1735732800123456, 1, '{\"name\":\"web-2-412-4567cdef\",\"consumer\":\"billing\",\"host\":\"web-2\",\"pid\":412,\"version\":\"0.5.0\",\"concurrency\":8,\"state\":\"stopped\",\"started_at\":3600.0,\"seen_at\":0.0,\"valid_seconds\":3600.0,\"handlers\":[{\"type\":\"shop.order-placed\",\"handler\":\"export\",\"since\":3600.0,\"succeeded\":3,\"failed\":2,\"total_seconds\":7.5,\"max_seconds\":4.25,\"last_success_at\":90.5,\"last_failure_at\":1800.0,\"last_error\":\"KeyError\",\"last_failed_id\":\"019421bc-aa7b-7000-8000-5d28a90f4498\",\"module\":\"shop.tasks\"}],\"running\":[],\"finished\":[{\"fingerprint\":\"1fbe9c7bdd456313\",\"type\":\"shop.order-placed\",\"handler\":\"export\",\"outcome\":\"succeeded\",\"finished_at\":90.5,\"seconds\":1.5},{\"fingerprint\":\"00741dffa0b015dd\",\"type\":\"shop.order-placed\",\"handler\":\"export\",\"outcome\":\"failed\",\"finished_at\":90.5,\"seconds\":1.5},{\"fingerprint\":\"42f1ca097f02bcb1\",\"type\":\"shop.order-placed\",\"handler\":\"export\",\"outcome\":\"cancelled\",\"finished_at\":90.5,\"seconds\":1.5},{\"fingerprint\":\"474527011a225047\",\"type\":\"shop.order-placed\",\"handler\":\"export\",\"outcome\":\"interrupted\",\"finished_at\":90.5,\"seconds\":1.5}],\"awaiting_turn\":[],\"cancellations\":null,\"cancelling\":[],\"rate\":0,\"bottleneck\":null,\"is_standing_by\":false,\"skipped\":[],\"rules\":[],\"effects\":null,\"last_effect_at\":null,\"history\":[],\"pausing\":[],\"delays_starts\":true}');
