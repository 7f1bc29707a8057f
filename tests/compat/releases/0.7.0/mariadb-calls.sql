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
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 0, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 1, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 2, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 3, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 4, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 5, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 6, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 7, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 8, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 9, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 10, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 11, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 12, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 13, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 14, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 15, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 16, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 17, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 18, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 19, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 20, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 21, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 22, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 23, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 24, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 25, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 26, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 27, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 28, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 29, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 30, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 31, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 32, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 33, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 34, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 35, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 36, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 37, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 38, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 39, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 40, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 41, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 42, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 43, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 44, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 45, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 46, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 47, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 48, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 49, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 50, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 51, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 52, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 53, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 54, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 55, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 56, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 57, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 58, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 59, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 60, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 61, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 62, NULL, 2);
insert into postroom_lane (`route`, `number`, `owner`, `epoch`) values (x'696e626f783a7461736b73', 63, NULL, 2);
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
) ENGINE=InnoDB AUTO_INCREMENT=16 DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin ROW_FORMAT=DYNAMIC;
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132653166612d373066322d373162382d383336332d366531363135643433633434', x'696e626f783a7461736b73', 1, 55, 'dead', 0, 1, NULL, NULL, NULL, NULL, 1735732800123456, 1735732800123456, x'31', 'postroom:tasks:ship', 'postroom:tasks:ship', 'application/json', 'RuntimeError: ausverkauft\nsecond line\n  File \"/app/tests/compat/task_calls.py\", line 82, in ship\n    self._act(call)\n  File \"/app/tests/compat/task_calls.py\", line 77, in _act\n    raise RuntimeError(\"ausverkauft\\nsecond line\")\non_failure was queued as 8d5b4f37-4716-55d7-bb36-e719445f1a53', '{\"task-module\":\"tests.compat.task_calls\"}', x'7b226f726465725f6964223a312c2263616c6c223a2264696573222c22686f6f6b223a2264696573227d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132653166612d373066332d376237622d393435372d306237383138393035663834', x'696e626f783a7461736b73', 2, 13, 'dead', 0, 1, NULL, NULL, NULL, NULL, 1735732800123456, 1735732800123456, x'32', 'postroom:tasks:ship', 'postroom:tasks:ship', 'application/json', 'RuntimeError: ausverkauft\nsecond line\n  File \"/app/tests/compat/task_calls.py\", line 82, in ship\n    self._act(call)\n  File \"/app/tests/compat/task_calls.py\", line 77, in _act\n    raise RuntimeError(\"ausverkauft\\nsecond line\")\non_failure was queued as c64c8814-ad77-5a67-b302-e4981c7aff24', '{\"task-module\":\"tests.compat.task_calls\"}', x'7b226f726465725f6964223a322c2263616c6c223a2264696573227d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132653166612d373066342d376230312d616438642d613539353232313937373063', x'696e626f783a7461736b73', 4, 1, 'dead', 0, 1, NULL, NULL, NULL, NULL, 1735732800123456, 1735732800123456, NULL, 'postroom:tasks:reset_password', 'postroom:tasks:reset_password', 'application/json', 'RuntimeError: (not shown, because the message is sensitive)\n  File \"/app/tests/compat/task_calls.py\", line 106, in reset_password\n    self._act(\"dies\")\n  File \"/app/tests/compat/task_calls.py\", line 77, in _act\n    raise RuntimeError(\"ausverkauft\\nsecond line\")\non_failure was queued as aa8ea373-1a23-5aed-8f21-705f35ebf608', '{\"task-module\":\"tests.compat.task_calls\",\"postroom-sensitive\":\"true\"}', x'7b22746f6b656e223a227333637265742d746f6b656e227d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132653166612d373066342d376664392d613065642d646565393638303965663266', x'696e626f783a7461736b73', 3, 62, 'waiting', 1, 0, NULL, 1735736400123456, NULL, NULL, 1735732800123456, 0, x'5ac3bc72696368', 'postroom:tasks:pack', 'postroom:tasks:pack', 'application/json', 'the handler asked for a retry', '{\"task-module\":\"tests.compat.task_calls\"}', x'7b2273746570223a312c2263616c6c223a227761697473227d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132653166612d373361342d373634312d616334632d653132383132613865393936', x'696e626f783a7461736b73', 10, 62, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, x'5ac3bc72696368', 'postroom:tasks:pack', 'postroom:tasks:pack', 'application/json', NULL, '{\"task-module\":\"tests.compat.task_calls\"}', x'7b2273746570223a327d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132653166612d373361352d373432662d613633352d636166343461316539356331', x'696e626f783a7461736b73', 11, 59, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, x'4bc3b66c6e', 'postroom:tasks:pack', 'postroom:tasks:pack', 'application/json', NULL, '{\"task-module\":\"tests.compat.task_calls\"}', x'7b2273746570223a332c2263697479223a224bc3b66c6e227d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132653166612d373361362d373263662d383035332d366430326564623631323430', x'696e626f783a7461736b73', 12, 63, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, x'6f776e2d6b6579', 'postroom:tasks:pack', 'postroom:tasks:pack', 'application/json', NULL, '{\"task-module\":\"tests.compat.task_calls\"}', x'7b2273746570223a347d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132653166612d373361362d376232612d613365342d653731376266653936613438', x'696e626f783a7461736b73', 13, 27, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, x'33', 'postroom:tasks:ship', 'postroom:tasks:ship', 'application/json', NULL, '{\"task-module\":\"tests.compat.task_calls\"}', x'7b226f726465725f6964223a337d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132653166612d373361372d376466652d383238662d333264313633333037313963', x'696e626f783a7461736b73', 14, 11, 'scheduled', 0, 0, NULL, 1735740000123456, 1735740000123456, NULL, 1735732800123456, 0, NULL, 'postroom:tasks:remind', 'postroom:tasks:remind', 'application/json', NULL, '{\"note\":\"grüß dich\",\"task-module\":\"tests.compat.task_calls\"}', x'7b7d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'30316132653166612d373361372d376537622d623966342d346463663735633662333166', x'696e626f783a6d61696c', 15, 21, 'ready', 0, 0, NULL, NULL, NULL, NULL, 1735732800123456, 0, NULL, 'postroom:mail:send-invoice', 'postroom:mail:send-invoice', 'application/json', NULL, '{}', x'7b226e756d626572223a393030373139393235343734303939332c22637573746f6d6572223a2230303030303030302d303030302d303030302d303030302d303030303030303030303031222c2263697479223a224bc3b66c6e205c22e6b3a8e696875c2220f09f93a6222c22746f74616c223a22392e3930222c2272617465223a302e31392c2269735f70616964223a66616c73652c2263757272656e6379223a22455552222c226973737565645f6174223a22323032352d30312d30315431343a30303a30302e3132333435362b30323a3030222c226475655f6f6e223a22323032352d30322d3031222c226f70656e735f6174223a2230393a33303a3030222c227465726d223a2250333044543153222c227369676e6174757265223a224150383d222c226c696e6573223a5b7b2261727469636c65223a22546565222c227072696365223a22342e3935227d5d2c227461786573223a7b223139223a22312e3538227d2c22706572696f64223a5b323032352c225131225d2c2274616773223a5b226578706f7274225d2c226d656469756d223a227061706572222c226e6f7465223a6e756c6c2c226578747261223a7b22616e79223a5b312c6e756c6c5d7d7d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'38643562346633372d343731362d353564372d626233362d653731393434356631613533', x'696e626f783a7461736b73', 8, 1, 'dead', 0, 1, NULL, NULL, NULL, NULL, 1735732800123456, 1735732800123456, NULL, 'postroom:tasks:ship:failed', 'postroom:tasks:ship:failed', 'application/json', 'RuntimeError: ausverkauft\nsecond line\n  File \"/app/tests/compat/task_calls.py\", line 87, in cancel_order\n    self._act(hook)\n  File \"/app/tests/compat/task_calls.py\", line 77, in _act\n    raise RuntimeError(\"ausverkauft\\nsecond line\")', '{\"causation-id\":\"01a2e1fa-70f2-71b8-8363-6e1615d43c44\",\"correlation-id\":\"01a2e1fa-70f2-71b8-8363-6e1615d43c44\",\"task-module\":\"tests.compat.task_calls\",\"task-error\":\"RuntimeError: ausverkauft\",\"task-key\":\"1\"}', x'7b226f726465725f6964223a312c2263616c6c223a2264696573222c22686f6f6b223a2264696573227d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'61613865613337332d316132332d356165642d386632312d373035663335656266363038', x'696e626f783a7461736b73', 7, 38, 'dead', 0, 1, NULL, NULL, NULL, NULL, 1735732800123456, 1735732800123456, NULL, 'postroom:tasks:reset_password:failed', 'postroom:tasks:reset_password:failed', 'application/json', 'RuntimeError: (not shown, because the message is sensitive)\n  File \"/app/tests/compat/task_calls.py\", line 111, in revoke\n    self._act(\"dies\")\n  File \"/app/tests/compat/task_calls.py\", line 77, in _act\n    raise RuntimeError(\"ausverkauft\\nsecond line\")', '{\"causation-id\":\"01a2e1fa-70f4-7b01-ad8d-a5952219770c\",\"correlation-id\":\"01a2e1fa-70f4-7b01-ad8d-a5952219770c\",\"task-module\":\"tests.compat.task_calls\",\"postroom-sensitive\":\"true\",\"task-error\":\"RuntimeError: (not shown, because the message is sensitive)\"}', x'7b22746f6b656e223a227333637265742d746f6b656e227d');
insert into postroom_outbox (`id`, `route`, `seq`, `lane`, `state`, `blocks`, `attempts`, `version`, `due_at`, `deliver_at`, `expires_at`, `created_at`, `settled_at`, `key`, `type`, `topic`, `content_type`, `error`, `headers`, `payload`) values (x'63363463383831342d616437372d356136372d623330322d653439383163376166663234', x'696e626f783a7461736b73', 9, 17, 'waiting', 1, 0, NULL, 1735736400123456, NULL, NULL, 1735732800123456, 0, NULL, 'postroom:tasks:ship:failed', 'postroom:tasks:ship:failed', 'application/json', 'the handler asked for a retry', '{\"causation-id\":\"01a2e1fa-70f3-7b7b-9457-0b7818905f84\",\"correlation-id\":\"01a2e1fa-70f3-7b7b-9457-0b7818905f84\",\"task-module\":\"tests.compat.task_calls\",\"task-error\":\"RuntimeError: ausverkauft\",\"task-key\":\"2\"}', x'7b226f726465725f6964223a322c2263616c6c223a2264696573227d');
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
insert into postroom_relay (`name`, `seen_at`, `lease`, `suspected_at`, `routes`) values (x'', 0, 0, NULL, '{}');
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
insert into postroom_server (`consumer`, `server`, `previous`, `since`) values (x'7461736b73', x'7365727665722031', NULL, 1735732800123456);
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
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'7461736b73', x'2f5902546f2fdd7bf60bf6192bafc53ba5a3fa30298f408569090cd964f29bd9', 'postroom-probe-1aa376d47cc5951562de', 4, 1, 1735732800123456);
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'7461736b73', x'60597b4d33176cc16ae465ebab7f56060d89ff7c83e47cb4a1f4c6d717b1a810', 'postroom-probe-1a36905b128f39142765', 5, 1, 1735732800123456);
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'7461736b73', x'851af0781d07fa91bee82368f961437df15e55d16aaa70e8290eaec8a2e6bdd3', 'postroom-probe-3bc3287e697cf87a253f', 1, 1, 1735732800123456);
insert into postroom_start (`consumer`, `message_key`, `message_id`, `attempt`, `count`, `started_at`) values (x'7461736b73', x'c04705d99d9c17ec4faa9890925d885fc5e126bc1bffd45130a96f83870fbf7b', 'postroom-probe-88c820c5ad9798021dce', 0, 1, 1735732800123456);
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
insert into postroom_worker (`name`, `seen_at`, `heartbeats`, `report`) values (x'686f73742d31313830332d3536363337633462', 1735732800123456, 2, '{\"name\":\"host-11803-56637c4b\",\"consumer\":\"tasks\",\"host\":\"host\",\"pid\":11803,\"version\":\"0.7.0.dev0\",\"concurrency\":8,\"state\":\"stopped\",\"started_at\":0.654,\"seen_at\":0.0,\"valid_seconds\":20.0,\"handlers\":[{\"type\":\"postroom:tasks:ship\",\"handler\":\"ship\",\"since\":0.654,\"succeeded\":0,\"failed\":2,\"total_seconds\":0.2699,\"max_seconds\":0.1448,\"last_success_at\":null,\"last_failure_at\":0.182,\"last_error\":\"RuntimeError\",\"last_failed_id\":\"01a2e1fa-70f3-7b7b-9457-0b7818905f84\",\"module\":\"tests.compat.task_calls\"},{\"type\":\"postroom:tasks:ship:failed\",\"handler\":\"ship:failed\",\"since\":0.654,\"succeeded\":0,\"failed\":1,\"total_seconds\":0.09,\"max_seconds\":0.09,\"last_success_at\":null,\"last_failure_at\":0.03,\"last_error\":\"RuntimeError\",\"last_failed_id\":\"8d5b4f37-4716-55d7-bb36-e719445f1a53\",\"module\":\"tests.compat.task_calls\"},{\"type\":\"postroom:tasks:pack\",\"handler\":\"pack\",\"since\":0.654,\"succeeded\":0,\"failed\":0,\"total_seconds\":0,\"max_seconds\":0,\"last_success_at\":null,\"last_failure_at\":null,\"last_error\":\"\",\"last_failed_id\":null,\"module\":\"tests.compat.task_calls\"},{\"type\":\"postroom:tasks:remind\",\"handler\":\"remind\",\"since\":0.654,\"succeeded\":0,\"failed\":0,\"total_seconds\":0,\"max_seconds\":0,\"last_success_at\":null,\"last_failure_at\":null,\"last_error\":\"\",\"last_failed_id\":null,\"module\":\"tests.compat.task_calls\"},{\"type\":\"postroom:tasks:reset_password\",\"handler\":\"reset_password\",\"since\":0.654,\"succeeded\":0,\"failed\":1,\"total_seconds\":0.0084,\"max_seconds\":0.0084,\"last_success_at\":null,\"last_failure_at\":0.395,\"last_error\":\"RuntimeError\",\"last_failed_id\":\"01a2e1fa-70f4-7b01-ad8d-a5952219770c\",\"module\":\"tests.compat.task_calls\"},{\"type\":\"postroom:tasks:reset_password:failed\",\"handler\":\"reset_password:failed\",\"since\":0.654,\"succeeded\":0,\"failed\":1,\"total_seconds\":0.0008,\"max_seconds\":0.0008,\"last_success_at\":null,\"last_failure_at\":0.291,\"last_error\":\"RuntimeError\",\"last_failed_id\":\"aa8ea373-1a23-5aed-8f21-705f35ebf608\",\"module\":\"tests.compat.task_calls\"}],\"running\":[],\"finished\":[{\"fingerprint\":\"1b4641c6941fb54e\",\"type\":\"postroom:tasks:reset_password\",\"handler\":\"reset_password\",\"outcome\":\"failed\",\"finished_at\":0.395,\"seconds\":0.0084},{\"fingerprint\":\"b51f2c6c1a5817b3\",\"type\":\"postroom:tasks:reset_password:failed\",\"handler\":\"reset_password:failed\",\"outcome\":\"failed\",\"finished_at\":0.291,\"seconds\":0.0008},{\"fingerprint\":\"85985f67e9b0dc69\",\"type\":\"postroom:tasks:pack\",\"handler\":\"pack\",\"outcome\":\"interrupted\",\"finished_at\":0.219,\"seconds\":0.1089},{\"fingerprint\":\"d93524a08719b004\",\"type\":\"postroom:tasks:ship\",\"handler\":\"ship\",\"outcome\":\"failed\",\"finished_at\":0.209,\"seconds\":0.1251},{\"fingerprint\":\"c20593d294bf11d8\",\"type\":\"postroom:tasks:ship\",\"handler\":\"ship\",\"outcome\":\"failed\",\"finished_at\":0.182,\"seconds\":0.1448},{\"fingerprint\":\"84cdf64e90d1be78\",\"type\":\"postroom:tasks:ship:failed\",\"handler\":\"ship:failed\",\"outcome\":\"failed\",\"finished_at\":0.03,\"seconds\":0.09},{\"fingerprint\":\"05faaafc8166fc80\",\"type\":\"postroom:tasks:ship:failed\",\"handler\":\"ship:failed\",\"outcome\":\"interrupted\",\"finished_at\":0.018,\"seconds\":0.0735}],\"awaiting_turn\":[],\"cancellations\":\"e3b0c44298fc1c14\",\"cancelling\":[],\"rate\":0,\"bottleneck\":null,\"is_standing_by\":false,\"skipped\":[],\"rules\":[],\"effects\":0,\"last_effect_at\":null}');
